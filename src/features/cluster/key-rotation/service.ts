import { Type } from 'typebox';
import { keyContext, keyRotations, rotationMark, rotationsOf } from '#core/state/key-rotations.ts';
import { tieBreakers } from '#core/state/tie-breaker.ts';
import type { ClusterState } from '#core/state/types.ts';
import { keyHolders } from '#core/state/witness.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf, expectVersion } from '#services/api/context.ts';
import { fields, route } from '#services/api/openapi.ts';
import { isThere } from '#services/api/task-data.ts';
import { viewNode } from '#services/api/views.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { asDataOnlyKey, lastFullRotation } from '#model/data-keys.ts';
import { apiTokens, users } from '#features/cluster/api-access/core.ts';
import { loadClusterCa } from '#features/cluster/api-access/service.ts';
import { certificates, ownCertificates } from '#features/network/https-domains/core.ts';
import { accessDigest } from '#features/data/offsite/core.ts';
import { targets } from '#features/data/offsite/model.ts';
import { withRecoveryKey } from '#features/data/offsite/service.ts';
import { repositories } from '#features/applications/git/model.ts';
import { SECRET_TABLES } from '#features/applications/secrets/model.ts';
import { encrypt } from '#features/applications/secrets/service.ts';
import { webhooks } from '#features/monitoring/alerts/core.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { DATA_ROTATION_VERSION, MAX_DATA_ROTATION, rotateDataKey, rotateKeys } from './core.ts';
import { type CredentialKind, DataRotationView, RotationView } from './schemas.ts';

const WHAT = 'rotation of the keys';
const METHOD_ROTATE = 'keys.rotate-data';
const FORWARD_MS = 30_000;

function outsideCredentials(state: ClusterState): RotationView['credentials'] {
  const secrets = [...SECRET_TABLES.secret.all(state).values()];
  const withEnv = [...state.tasks.values()]
    .flatMap(({ spec }) => (isInTestStack(spec) ? [] : spec))
    .filter(({ env, managed }) => !managed && Object.keys(env).some((name) => !name.startsWith('TASKORG_')));
  const found: Record<CredentialKind, Iterable<string>> = {
    'offsite-target': targets.all(state).keys(),
    'tie-breaker': [...tieBreakers.all(state).values()].map(({ url }) => url),
    git: repositories.all(state).keys(),
    registry: secrets.flatMap(({ registry }) => registry ?? []),
    secret: secrets.flatMap(({ name, versionOf, registry }) => ((versionOf ?? registry) === undefined ? name : [])),
    'stack-secret': secrets.flatMap(({ versionOf }) => versionOf ?? []),
    stack: withEnv.flatMap(({ stack }) => stack ?? []),
    task: withEnv.flatMap(({ name, stack }) => (stack === undefined ? name : [])),
    webhook: webhooks.all(state).keys(),
    certificate: [...ownCertificates.all(state).values()].flatMap(({ names }) => names.slice(0, 1)),
    'acme-certificate': [...certificates.all(state)].flatMap(([name, { source }]) => (source === 'acme' ? name : [])),
    user: users.all(state).keys(),
    'api-token': [...apiTokens.all(state).values()].flatMap(({ kind, name }) => (kind === 'token' ? name : [])),
  };
  return Object.entries(found)
    .map(([kind, names]) => ({ kind: kind as CredentialKind, names: [...new Set(names)].sort() }))
    .filter(({ names }) => names.length > 0);
}

async function view(api: ApiContext): Promise<RotationView> {
  const { peer } = api.driver;
  const rotations = rotationsOf(peer.state());
  const members = [...peer.state().peers.keys()].map((id) => viewNode(peer, id, api.clock.mono()));
  return {
    rotations: rotations.length,
    rotatedAt: rotations[lastFullRotation(api.dataKeys) - 1]?.at ?? null,
    nextKeyMark: rotationMark(api.clusterId, rotations.length + 1) as string,
    ca: await (await loadClusterCa()).caCertificate(api),
    absent: members.flatMap(({ name, status }) => (status === 'alive' ? [] : name)).sort(),
    credentials: outsideCredentials(peer.state()),
  };
}

async function rotate(api: ApiContext, recoveryKey: unknown): Promise<RotationView> {
  expectOk(await api.driver.readCurrent(), WHAT);
  const state = api.driver.peer.state();
  const key = api.random.bytes(32);
  const number = keyRotations.all(state).size + 1;
  const sealedKey = encrypt(api.dataKeys, keyContext(number), key);
  const basis = accessDigest(state);
  const mark = rotationMark(api.clusterId, number);
  const replaced = await withRecoveryKey(state, [key, ...api.dataKeys], recoveryKey, mark);
  await api.rotateSecret();
  const body = { rotation: { number, sealedKey }, targets: replaced, basis };
  await commitAndApply(api, WHAT, rotateKeys.create(metaOf(api), body));
  return await view(api);
}

/** Resolves with whether the key was replaced. The API of a witness has a machine with the key do it. */
async function rotateData(api: ApiContext): Promise<boolean> {
  expectOk(await api.driver.readCurrent(), WHAT);
  expectVersion(api, DATA_ROTATION_VERSION, 'replacing only the data key', 'run task-org cluster rotate-keys');
  const { peer } = api.driver;
  const number = keyRotations.all(peer.state()).size + 1;
  const isPossible = number <= MAX_DATA_ROTATION;
  const holder = api.dataKeys.length === 0 ? keyHolders(peer.state()).find(isThere(peer)) : undefined;
  if (holder !== undefined) {
    const stream = await api.openStream(holder, METHOD_ROTATE, new Uint8Array(), AbortSignal.timeout(FORWARD_MS));
    const [answer] = Buffer.concat(await Array.fromAsync(stream.source));
    await stream.end();
    return answer === 1;
  }
  const sealedKey = encrypt(api.dataKeys, keyContext(number), asDataOnlyKey(api.random.bytes(32)));
  await commitAndApply(
    api,
    WHAT,
    rotateDataKey.create(metaOf(api), isPossible ? { rotation: { number, sealedKey } } : {}),
  );
  return isPossible;
}

export function createKeyRotationService(): FeatureService {
  let started: ApiContext | undefined;
  // The schema accepts any value, because a schema error would quote the key. `withRecoveryKey` validates the key.
  const recoveryKey = Type.Unknown({ description: "the off-site targets' new recovery key, if there are any" });
  const body = fields({ recoveryKey: Type.Optional(recoveryKey) });
  return {
    start: (api) => {
      started = api;
    },
    onStream: (_from, method, _payload, stream) =>
      method === METHOD_ROTATE && started !== undefined
        ? rotateData(started).then(async (isReplaced) => {
            await stream.write(Uint8Array.of(Number(isReplaced)));
            await stream.end();
          })
        : undefined,
    routes: (app, api) => {
      app.get('/cluster/keys', route('admin', 'Show the last rotation of the keys', RotationView), () => view(api));
      app.post(
        '/cluster/keys/rotate-data',
        route('admin', 'Replace the data key and revoke the join tokens, after a removal', DataRotationView),
        async () => ({ isReplaced: await rotateData(api), credentials: outsideCredentials(api.driver.peer.state()) }),
      );
      app.post(
        '/cluster/keys/rotate',
        route('admin', 'Replace the keys that a removed machine has', RotationView, { body }),
        (request) => rotate(api, request.body.recoveryKey),
      );
    },
  };
}
