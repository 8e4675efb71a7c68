import { setTimeout as delay } from 'node:timers/promises';
import { replicaKey } from '#core/peer/facts-store.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { isOneShot } from '#core/state/restarts.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { DOCKER_RESTARTS_VERSION } from '#model/task-stack.ts';
import { taskAt } from '#model/task-update.ts';
import type { PreStartHook } from '#ports/replica-hooks.ts';
import { commit } from '#services/commit.ts';
import type { FeatureContext } from '#features/context.ts';
import { dependenciesToAwait, hasMoved, type Start, unmetDependency } from '../core/dependencies.ts';
import { claimOneShotStart, earlierRun, type RunEnd } from '../core/one-shots.ts';

// What the start of a service's replica waits for, and what rules it out.

const POLL_MS = 50;
const MAX_ERROR_LENGTH = 1024;

/** Resolves once the replica's dependencies let it start, and reports meanwhile what it waits for. */
export async function untilDependenciesMet(
  ctx: FeatureContext,
  replica: DesiredReplica,
  { signal, onProgress }: Parameters<PreStartHook>[1],
): Promise<void> {
  const { taskId, slot, spec } = replica;
  if (spec.dependsOn === undefined) return;
  const after = precedingEvent(ctx, replica);
  const since = ctx.clock.mono();
  for (let reported: string | undefined; ; await delay(POLL_MS, undefined, { signal })) {
    const state = ctx.driver.peer.state();
    const task = state.tasks.get(taskId);
    if (task === undefined) return;
    const facts = liveReports(ctx);
    // A change of the dependencies does not replace the replica.
    const awaited = dependenciesToAwait(state, task, taskAt(task, slot).spec.dependsOn ?? [], {
      slot,
      after,
      facts,
      waitedMs: ctx.clock.mono() - since,
    });
    const unmet = unmetDependency(state, facts, awaited, after === undefined && !hasMoved(task, slot));
    if (unmet?.reason !== reported) onProgress(unmet?.reason ?? '', unmet?.cause);
    if (unmet === undefined) return;
    reported = unmet.reason;
  }
}

function precedingEvent({ driver }: FeatureContext, replica: DesiredReplica): Start['after'] {
  const own = driver.peer.replicas().filter(({ taskId, slot }) => taskId === replica.taskId && slot === replica.slot);
  if (own.some(({ restarts }) => restarts > 0)) return 'crash';
  const hasRun = own.some(
    (one) =>
      replicaKey(one) === replicaKey(replica) &&
      (one.specVersion ?? 1) === replica.specVersion &&
      one.startedAt !== null,
  );
  return hasRun || replica.generation.provisional !== undefined ? 'interruption' : undefined;
}

/** A lost machine's last report still shows its replicas as running, and so may this machine's just after its engine restarted. */
function liveReports({ driver: { peer } }: FeatureContext): Map<NodeId, Pick<NodeFacts, 'copies'>> {
  const others = [...peer.facts()].filter(
    ([node]) => !['dead', 'left'].includes(peer.members().get(node)?.status ?? 'dead'),
  );
  return new Map<NodeId, Pick<NodeFacts, 'copies'>>(others).set(peer.self, { copies: [...peer.replicas()] });
}

/** Ends the slot, and throws, if starting the replica would run a service a second time. */
export async function expectNoEarlierRun(ctx: FeatureContext, replica: DesiredReplica): Promise<void> {
  const { peer } = ctx.driver;
  const task = peer.state().tasks.get(replica.taskId);
  const end = task && earlierRun(peer.state(), task, replica.slot, peer.facts().values());
  if (end === undefined) return;
  // A failed start, as of a command that does not exist, explains more.
  const own = peer.replicas().find((one) => replicaKey(one) === replicaKey(replica) && one.startedAt === null);
  await endWithoutStart(ctx, replica, { ...end, error: (end.exitCode === null && own?.error) || end.error });
}

/** Records the end of a replica that must not start, and throws runtime_failed. */
export async function endWithoutStart(
  { driver, clock }: FeatureContext,
  { taskId, slot, generation }: DesiredReplica,
  end: RunEnd,
): Promise<never> {
  const report = { taskId, slot, generation, ...end, error: end.error.slice(0, MAX_ERROR_LENGTH) };
  await commit(driver, 'its end', { type: 'slot.end', by: driver.peer.self, at: clock.wall(), ...report });
  throw new TaskOrgError('runtime_failed', end.error || 'it has completed already');
}

/** Records the start of a one-shot service. Throws if it was started before, or no master answers. */
export async function claimOneShot({ driver, clock, random }: FeatureContext, replica: DesiredReplica): Promise<void> {
  const { taskId, slot, generation, specVersion } = replica;
  const state = driver.peer.state();
  const task = state.tasks.get(taskId);
  if (task === undefined || !clusterSupports(state, DOCKER_RESTARTS_VERSION) || !isOneShot(state, task)) return;
  const claim = { taskId, slot, generation, specVersion, nonce: Buffer.from(random.bytes(16)).toString('hex') };
  await commit(driver, 'its start', claimOneShotStart.create({ by: driver.peer.self, at: clock.wall() }, claim));
}
