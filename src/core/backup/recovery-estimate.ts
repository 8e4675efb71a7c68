import { type BackupRecord, type DataSetRecord, type DataSize, newestBackup, partsOfDataSet } from '#model/backups.ts';
import type { NodeFacts } from '#model/facts.ts';
import { missingImage } from '#model/image-pin.ts';
import type { DurationMs, NodeId } from '#model/ids.ts';
import { outageMs } from '#model/outage.ts';
import type { TaskRecord } from '#model/records.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import { termsOf } from '../lease/terms.ts';
import { dataLocation } from '../state/data-location.ts';
import { membersOf } from '../state/groups.ts';
import { overloadLeaseMs } from '../state/restart-leases.ts';
import { needsNoData } from '../state/short-lease.ts';
import type { ClusterState } from '../state/types.ts';

// Estimates what the loss of a slot's machine would mean: how many copies remain, and how long recovery takes.

/** Copies to keep of data whose task was removed or no longer has a backup policy. */
export const DEFAULT_COPIES = 2;

export function runsOn(state: Pick<ClusterState, 'tasks'>, { id, taskId, hostPath }: DataSetRecord): NodeId | null {
  if (hostPath !== undefined) return hostPath.node;
  const slotState = state.tasks.get(taskId)?.slots[partsOfDataSet(id).slot]?.state;
  return slotState?.kind === 'assigned' ? slotState.node : null;
}

/** Counts a backup's live holders, except the replica's own machine: the copies insure against its loss. */
export const copiesStored = (
  backup: Pick<BackupRecord, 'holders'>,
  isAlive: (id: NodeId) => boolean,
  runsOn: NodeId | null,
): number => backup.holders.filter((id) => id !== runsOn && isAlive(id)).length;

/** How long a successor waits for the lease of the slot's replica: 0 if it has none. A short one counts only without a restore. */
export function leaseWaitMs(state: ClusterState, task: TaskRecord, slot: number): number {
  if (!isExclusive(task.spec)) return 0;
  const record = task.slots[slot];
  const isLossless = needsNoData(state, task) || dataLocation(state, task, record).kind === 'replicated';
  const shortMs = isLossless ? record?.shortLeaseMs : undefined;
  const overloadMs = record?.state.kind === 'assigned' ? overloadLeaseMs(state, record.state.node) : 0;
  return Math.max(overloadMs, shortMs ?? termsOf(state.cluster).leaseMs);
}

/** From a replica's assignment until it was healthy and routed, apart from fetching its image and its data. */
export interface StartUp {
  readonly at: number;
  readonly ms: number;
}

/** As in the slot's last failover or move. A group is back when its slowest task is. */
export function lastStartUp(state: ClusterState, task: TaskRecord, slot: number): StartUp | undefined {
  return [task, ...membersOf(state, task.spec.name)]
    .flatMap(({ decisions }) => {
      const { at = 0, index = 0, outage } = decisions.findLast((one) => one.slot === slot && one.outage) ?? {};
      if (outage === undefined) return [];
      // The phases include every attempt, and only the last one shows how long a start takes.
      const attempt = decisions.findLast(
        (one) => one.slot === slot && one.index < index && (one.what === 'assigned' || one.what === 'start-failed'),
      );
      const attemptMs = attempt !== undefined && attempt.at < at ? at - attempt.at : Number.POSITIVE_INFINITY;
      return { at, ms: Math.min(attemptMs, outageMs(outage, ['mount', 'container', 'healthy', 'routed'])) };
    })
    .sort((a, b) => b.ms - a.ms)[0];
}

/** From a machine's death to the start elsewhere, without a lease or data: detection, decision and start. */
const FAILOVER_MS = 1_000;
/** A restore begins so long after the death, and overlaps with the rest of the lease. */
export const DETECTION_MS = 1_000;
/** Defaults for when nothing has been measured: two cores with an SSD, and a gigabit network. */
const RESTORE = { bytesPerMs: 200_000, filesPerMs: 10 } as const;
const NETWORK_BYTES_PER_MS = 50_000;
/** The check of a standby, per core, and the disk's pace until a scrub has measured it. */
const COMPARE = { bytesPerMs: 1_500_000, filesPerMs: 10, diskBytesPerMs: 1_000_000 } as const;
const USEFUL_CORES = 4;
/** A smaller restore is dominated by fixed costs and says nothing about throughput. */
export const MEASURABLE_BYTES = 16 * 1024 * 1024;

/** The records do not have an image's size, so a usual one is assumed. */
const IMAGE_BYTES = 500e6;

/** The time that a successor needs for the task's image, before it begins with the data. */
export const imageFetchMs = (spec: TaskSpec, successor: NodeFacts | undefined): number =>
  successor !== undefined && missingImage(spec, successor) !== undefined ? IMAGE_BYTES / NETWORK_BYTES_PER_MS : 0;

/** The data as the target machine sees it: none, already restored, chunks stored locally, or chunks remote. */
export type DataDistance = 'none' | 'ready' | 'held' | 'elsewhere';

export type Measured = Pick<DataSetRecord, 'verified' | 'drilled'> & { readonly startUp?: StartUp | undefined };

/** Whether a trial or drill restored enough of the data, as it is now, to predict its restore. */
export const isRepresentative = (restoredBytes: number, sizeBytes: number): boolean =>
  restoredBytes >= Math.max(MEASURABLE_BYTES, sizeBytes / 2);

/** At the rate of the latest successful trial or drill that is representative. */
function restoreMs(sizeBytes: number, files: number, { verified, drilled }: Measured): number {
  const [trial] = [verified, drilled && { ...drilled, ms: drilled.restoreMs }]
    .filter((t) => t !== undefined)
    .filter((t) => t.error === '' && t.ms > 0 && isRepresentative(t.sizeBytes, sizeBytes))
    .sort((a, b) => b.at - a.at);
  if (trial === undefined) return sizeBytes / RESTORE.bytesPerMs + files / RESTORE.filesPerMs;
  return (sizeBytes / trial.sizeBytes) * trial.ms;
}

/** The stop, the last backup and the commit of a restore, apart from the files that the backup examines. */
const STOP = { ms: 2_000, filesPerMs: 50 } as const;
const UNMEASURED_START_MS = 2_000;

/** How long a task with `files` files is down for a restore that writes that much. A replicated volume sends each write. */
export function restoreDowntimeMs(
  { writeBytes, entries }: { readonly writeBytes: number; readonly entries: number },
  {
    files,
    isReplicated,
    startUp,
  }: { readonly files: number; readonly isReplicated: boolean } & Pick<Measured, 'startUp'>,
): number {
  const writeMs =
    writeBytes / (isReplicated ? NETWORK_BYTES_PER_MS : RESTORE.bytesPerMs) + entries / RESTORE.filesPerMs;
  return Math.round(STOP.ms + files / STOP.filesPerMs + writeMs + (startUp?.ms ?? UNMEASURED_START_MS));
}

/** What the scrub of a standby of `sizeBytes` read, which excludes holes, and how long the disk took for it. */
export interface Scrub {
  readonly sizeBytes: number;
  readonly readBytes: number;
  readonly readMs: number;
}

/** The check of a standby before its use, which reads all of it. */
export function standbyCheckMs({ sizeBytes, files }: DataSize, scrub: Scrub | undefined, cores: number): number {
  const growth = sizeBytes / Math.max(1, scrub?.sizeBytes ?? sizeBytes);
  const diskMs = growth * (scrub?.readMs ?? sizeBytes / COMPARE.diskBytesPerMs);
  const hashMs = (growth * (scrub?.readBytes ?? sizeBytes)) / COMPARE.bytesPerMs;
  const threads = Math.min(cores, USEFUL_CORES);
  // One thread hashes while another waits for the disk. Small files need the disk too, and are not part of `readMs`.
  return Math.max(diskMs, (diskMs + hashMs) / threads) + files / COMPARE.filesPerMs / threads;
}

/**
 * The rest of a standby's restore, of which one thread has done the share `done` in `elapsedMs`. All cores make it no faster if the
 * disk is the limit, and that many times faster if not. This takes the geometric mean.
 */
export const standbyRestMs = (done: number, elapsedMs: number, cores: number): number =>
  (elapsedMs * (1 - done)) / done / Math.sqrt(Math.min(cores, USEFUL_CORES));

/**
 * Time until the replica runs elsewhere. Includes the task's own start-up time only if a failover, move or drill has measured it. `standbyMs` is
 * what the target machine reports, if it has a standby.
 */
export function recoveryMs(
  leaseMs: number,
  distance: DataDistance,
  sizeBytes: number,
  measured: Measured = {},
  {
    files = 0,
    standbyMs,
  }: { readonly files?: number | undefined; readonly standbyMs?: number | null | undefined } = {},
): DurationMs {
  const { startUp, drilled } = measured;
  const drill = drilled?.error === '' ? drilled : undefined;
  const fetchMs = distance === 'elsewhere' ? sizeBytes / NETWORK_BYTES_PER_MS : 0;
  const data =
    distance === 'none' || distance === 'ready' ? 0 : fetchMs + (standbyMs ?? restoreMs(sizeBytes, files, measured));
  const untilStart = Math.max(leaseMs, DETECTION_MS + data);
  // A drill has neither a replicated volume nor a network, so it counts only where it found a slower start since.
  const drilledMs = drill !== undefined && drill.at > (startUp?.at ?? 0) ? drill.startMs : 0;
  if (startUp !== undefined) return Math.round(untilStart + Math.max(startUp.ms, drilledMs)) as DurationMs;
  return Math.round(FAILOVER_MS + (leaseMs === 0 ? data : untilStart) + drilledMs) as DurationMs;
}

/** Assumes that one of the holders that placement prefers takes over: the slowest of those with the most complete standby. */
export function expectedRecoveryMs(
  set: (DataSetRecord & Measured) | undefined,
  leaseMs: number,
  standbys: ReadonlyMap<NodeId, number | null> = new Map(),
  percentOn: (node: NodeId) => number = () => 0,
): DurationMs | null {
  const newest = newestBackup(set);
  if (newest === undefined) return null;
  const { sizeBytes, files } = newest;
  const most = Math.max(...[...standbys.keys()].map(percentOn));
  const preferred = [...standbys].filter(([node]) => percentOn(node) === most).map(([, ms]) => ms);
  const reported = standbys.size === 0 ? [null] : preferred;
  const times = reported.map((standbyMs) => recoveryMs(leaseMs, 'held', sizeBytes, set, { files, standbyMs }));
  return Math.max(...times) as DurationMs;
}
