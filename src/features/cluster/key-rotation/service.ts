import { Type } from 'typebox';
import {
  KEY_ROTATION_VERSION,
  keyContext,
  keyRotations,
  rotationMark,
  rotationsOf,
} from '#core/state/key-rotations.ts';
import { tieBreakers } from '#core/state/tie-breaker.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf, expectVersion } from '#services/api/context.ts';
import { fields, route } from '#services/api/openapi.ts';
import { viewNode } from '#services/api/views.ts';
import type { FeatureService } from '#services/feature-service.ts';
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
import { isCopy } from '#model/task-copy.ts';
import { rotateKeys } from './core.ts';
import { type CredentialKind, RotationView } from './schemas.ts';

const WHAT = 'rotation of the keys';

function outsideCredentials(state: ClusterState): RotationView['credentials'] {
  const secrets = [...SECRET_TABLES.secret.all(state).values()];
  const withEnv = [...state.tasks.values()]
    .flatMap(({ spec }) => (isCopy(spec) ? [] : spec))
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
    rotatedAt: rotations.at(-1)?.at ?? null,
    nextKeyMark: rotationMark(api.clusterId, rotations.length + 1) as string,
    ca: await (await loadClusterCa()).caCertificate(api),
    absent: members.flatMap(({ name, status }) => (status === 'alive' ? [] : name)).sort(),
    credentials: outsideCredentials(peer.state()),
  };
}

async function rotate(api: ApiContext, recoveryKey: unknown): Promise<RotationView> {
  expectOk(await api.driver.readCurrent(), WHAT);
  expectVersion(
    api,
    KEY_ROTATION_VERSION,
    'rotating the keys',
    'finish the upgrade; task-org node ls shows the releases',
  );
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

export function createKeyRotationService(): FeatureService {
  // The schema accepts any value, because a schema error would quote the key. `withRecoveryKey` validates the key.
  const recoveryKey = Type.Unknown({ description: "the off-site targets' new recovery key, if there are any" });
  const body = fields({ recoveryKey: Type.Optional(recoveryKey) });
  return {
    routes: (app, api) => {
      app.get('/cluster/keys', route('admin', 'Show the last rotation of the keys', RotationView), () => view(api));
      app.post(
        '/cluster/keys/rotate',
        route('admin', 'Replace the keys that a removed machine has', RotationView, { body }),
        (request) => rotate(api, request.body.recoveryKey),
      );
    },
  };
}
