import { once } from 'node:events';
import { mayReplicate } from '#core/master/place-on-cluster.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { withDefaultProtection } from '#core/state/default-protection.ts';
import { listOperations } from '#core/state/operations.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { FeatureContext } from '#features/context.ts';
import { awaitsImageVolumes, protectImageVolumes } from '../core/image-volumes.ts';

/** For this peer to apply the command, which cancels the start. */
const CANCEL_MS = 5000;

/** If a new task's image declares volumes, gives the task their protection and throws, since its slots are then placed again. */
export async function protectBeforeFirstStart(
  { driver, clock }: Pick<FeatureContext, 'driver' | 'clock'>,
  replica: DesiredReplica,
  runtime: Runtime,
  signal: AbortSignal,
): Promise<void> {
  const { peer } = driver;
  const task = peer.state().tasks.get(replica.taskId);
  if (task === undefined || !awaitsImageVolumes(peer.state(), task)) return;
  const volumes = (await runtime.imageVolumes?.(replica, signal)) ?? [];
  if (volumes.length === 0) return;
  // A change of the spec would end the update that adds this service. The task is converted afterwards.
  const { stack } = task.spec;
  if (listOperations(peer.state()).some((one) => one.kind === 'update' && one.stack === stack)) return;
  const spec = withDefaultProtection(peer.state(), task.spec, (one) => mayReplicate(driver.clusterView(), one));
  const { backup, replication } = spec;
  if (spec === task.spec || backup === undefined) return;
  const body = { taskId: task.id, volumes, backup, ...(replication && { replication }) };
  const outcome = await driver.propose(protectImageVolumes.create({ by: peer.self, at: clock.wall() }, body));
  if (outcome.ok && !outcome.result.ok && outcome.result.code !== 'stale')
    throw new TaskOrgError('refused', `the volumes of its image cannot be backed up: ${outcome.result.reason}`);
  if (outcome.ok && !signal.aborted) await once(AbortSignal.any([signal, AbortSignal.timeout(CANCEL_MS)]), 'abort');
  signal.throwIfAborted();
  throw new TaskOrgError('no_master', 'the volumes of its image could not be recorded', { retryable: true });
}
