import type { ClusterLogin } from '#adapters/docker/images/registry-credentials.ts';
import { formatReplicaId, parseReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { isSealed } from './cipher.ts';
import { deliverSecrets } from './delivery.ts';
import { SecretFiles } from './files.ts';
import { registrySecret } from './model.ts';
import { secretRoutes } from './routes.ts';
import { parseLogin, secretValue } from './values.ts';

export { admitSpec, checkAllowed, missingGrantsOf, sealSpec } from './admission.ts';
export { decrypt, encrypt, openEnv, sealEnv } from './cipher.ts';
export { SecretFiles } from './files.ts';
export { storeSecret } from './routes.ts';
export { secretValue } from './values.ts';

const SWEEP_EVERY_MS = 10_000;

export interface SecretService extends FeatureService {
  readonly registryLogin: ClusterLogin;
  /** For a replica that reconciliation does not know: its files are kept while `work` runs. */
  withSecrets<T>(replica: DesiredReplica, work: (replica: DesiredReplica) => Promise<T>): Promise<T>;
}

export function createSecretService({
  driver: { peer },
  dataKeys,
  dataDir,
  runtime,
  clock,
  log,
}: FeatureContext): SecretService {
  const files = new SecretFiles(dataDir);
  /** Replicas that may not be in the facts or in a listing yet, and until when their files are kept regardless. */
  const keptUntil = new Map<string, number>();
  let timer: NodeJS.Timeout | undefined;
  let stopped = false;

  /** Slots with a replica that is starting. A restore may take hours, and no runtime lists the replica meanwhile. */
  const startingSlots = (): string[] =>
    (peer.facts().get(peer.self)?.copies ?? [])
      .filter(({ state }) => state === 'preparing' || state === 'starting')
      .map(({ taskId, slot }) => `${taskId}.${slot}`);

  async function sweep(): Promise<void> {
    for (const [id, until] of keptUntil) if (until <= clock.mono()) keptUntil.delete(id);
    if ((await files.sweep(() => true)) === 0) return;
    sweepLater();
    // Read before the listing, so that a replica which starts in between is in one of them.
    const starting = new Set(startingSlots());
    const signal = AbortSignal.timeout(SWEEP_EVERY_MS);
    // A container keeps its mounted files when they are unlinked here, so a silent engine need not delay the sweep.
    const lists = await Promise.all([
      runtime('process')?.list(signal),
      runtime('docker')
        ?.list(signal)
        .catch(() => []),
    ]);
    const running = new Set(
      lists
        .flatMap((list) => list ?? [])
        .filter((one) => one.running)
        .map(({ replicaId }) => replicaId),
    );
    await files.sweep((id) => {
      const name = parseReplicaId(id);
      return keptUntil.has(id) || running.has(id) || starting.has(`${name?.taskId}.${name?.slot}`);
    });
  }

  function sweepLater(): void {
    if (stopped) return;
    timer ??= setTimeout(() => {
      timer = undefined;
      sweep().catch((error: unknown) => log.warn({ error: String(error) }, 'could not remove unused secret files'));
    }, SWEEP_EVERY_MS);
  }

  async function deliver(replica: DesiredReplica, holdMs: number): Promise<DesiredReplica> {
    const { spec } = replica;
    if (referencesOf(spec).length === 0 && !Object.values(spec.env).some(isSealed)) return replica;
    keptUntil.set(formatReplicaId(replica), clock.mono() + holdMs);
    sweepLater();
    return await deliverSecrets(replica, peer.state(), dataKeys, files);
  }

  return {
    routes: secretRoutes,
    preStart: (replica) => deliver(replica, SWEEP_EVERY_MS),
    withSecrets: (replica, work) =>
      deliver(replica, Number.POSITIVE_INFINITY)
        .then(work)
        .finally(() => keptUntil.delete(formatReplicaId(replica))),
    registryLogin: (registry) => {
      const record = registrySecret(peer.state(), registry);
      return record && parseLogin(secretValue(peer.state(), dataKeys, 'secret', record.name));
    },
    start: sweepLater,
    stop: () => {
      stopped = true;
      clearTimeout(timer);
    },
  };
}
