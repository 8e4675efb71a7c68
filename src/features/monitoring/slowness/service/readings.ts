import { readStarvation } from '#adapters/host/starvation.ts';
import { enclosingCgroups } from '#adapters/process/enclosing-cgroups.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { groupOwner } from '#core/state/groups.ts';
import { pausesOf } from '#driver/pause-watch.ts';
import { dataSetOf } from '#model/backups.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { Closed, checker, SlotNumber, TaskIdSchema } from '#model/record-schemas.ts';
import type { Readings, Starvation } from '#model/slowness.ts';
import { taskAt } from '#model/task-update.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { FeatureContext } from '#features/context.ts';
import { METHOD_READINGS, READ_MS, type ReadVolume } from './method.ts';

const Question = checker(Closed({ taskId: TaskIdSchema, slot: SlotNumber }));

/** A container's cgroup is named after its id, which is its handle, and that of a process after the replica. */
async function starvationOf(
  runtime: Runtime,
  replicaId: ReplicaId,
  handle: string,
  signal: AbortSignal,
): Promise<Starvation | undefined> {
  const container = await runtime.access?.(replicaId, signal);
  const pid = container ? await container.pid(signal) : Number(handle.replace('pid:', ''));
  const dirs = pid ? enclosingCgroups(pid, container ? handle : replicaId).map(({ dir }) => dir) : [];
  return dirs.length === 0 ? undefined : await readStarvation(dirs);
}

export async function answerReadings(
  ctx: FeatureContext,
  readVolume: ReadVolume,
  payload: Uint8Array,
): Promise<Uint8Array> {
  const { peer } = ctx.driver;
  const { taskId, slot } = readMessage(payload, Question, METHOD_READINGS);
  const task = peer.state().tasks.get(taskId);
  const replica = peer.replicas().find((one) => one.taskId === taskId && one.slot === slot && one.state === 'running');
  const runtime = task && ctx.runtime(task.spec.runtime);
  if (task === undefined || replica === undefined || runtime === undefined) return encodeCbor(null);
  const replicaId = formatReplicaId({ specVersion: taskAt(task, slot).specVersion, ...replica });
  const owner = groupOwner(peer.state(), task.spec) ?? task;
  const signal = AbortSignal.timeout(READ_MS);
  const inTime = <T>(work: Promise<T>): Promise<T | undefined> => unlessAborted(work, signal).catch(() => undefined);
  const [starvation, volume] = await Promise.all([
    inTime(starvationOf(runtime, replicaId, replica.handle, signal)),
    inTime(readVolume(dataSetOf(owner.spec.name, slot))),
  ]);
  const pauses = pausesOf(runtime).recent(replicaId);
  return encodeCbor({ pauses, ...(starvation && { starvation }), ...(volume && { volume }) } satisfies Readings);
}
