import type { CopyStatus, VolumeStatus, VolumeTimes } from '#model/volume-status.ts';
import type { Link, PrimaryState } from '../core/primary-state.ts';
import { waitingSince } from '../core/primary.ts';
import { recentWindowMs, sumRecent } from '../core/recent.ts';
import { piecesOf } from '../core/scan.ts';
import type { DamageView, FileSystemFault } from './control.ts';
import type { Usage } from './file-system.ts';

const NO_COUNTS = { writtenBytes: 0, flushes: 0, resyncedBytes: 0, comparedBytes: 0, repairedPieces: 0 };

const FAULTS: Record<FileSystemFault, string> = {
  errors: 'an error made its file system read-only',
  'read-only': 'its file system was made read-only',
  full: 'its file system is full; delete files, or raise the limit with task-org volume convert TASK --replication-size',
  'no-inodes':
    'its file system is full of files: it has no inodes left; delete some, or raise the limit with task-org volume convert TASK --replication-size; a volume of 0.6.0 or earlier gets more inodes if you convert it --to none and then --to sync',
};

export const describeFault = (fault: FileSystemFault | undefined): string => (fault ? FAULTS[fault] : '');

function copyStatus({ config }: PrimaryState, { node, phase, scan, error, resync: resumed }: Link): CopyStatus {
  const resync = scan?.kind === 'resync' ? scan : undefined;
  const skippedBytes = (resumed?.skipped ?? 0) * config.extentBytes;
  return {
    node,
    state: phase === 'resyncing' || phase === 'streaming' ? phase : 'connecting',
    doneBytes: resync === undefined ? 0 : skippedBytes + (resync.asked - resync.inFlight.size) * config.pieceBytes,
    totalBytes: resync === undefined ? 0 : skippedBytes + piecesOf(config, resync) * config.pieceBytes,
    error,
  };
}

export function stalledMs(state: PrimaryState): number {
  const waitedMs = performance.now() - (waitingSince(state) ?? Number.POSITIVE_INFINITY);
  return waitedMs >= state.config.stallMs ? Math.round(waitedMs) : 0;
}

export function timesOf(state: PrimaryState, now: number): VolumeTimes {
  const copies = [state.local, ...state.links.values()].map((link) => {
    const { doneBytes, totalBytes } = copyStatus(state, link);
    const resync = { doneBytes, totalBytes, sentBytes: sumRecent(link.resynced, now).bytes };
    return {
      node: link.node,
      roundTrips: sumRecent(link.roundTrips, now),
      ...(link.phase === 'resyncing' && { resync }),
    };
  });
  const windowMs = Math.min(recentWindowMs(now), now - state.local.since);
  return { windowMs, waits: sumRecent(state.waits, now), stalledMs: stalledMs(state), copies };
}

/** `state` is undefined between terms. */
export function statusOf(
  set: string,
  state: PrimaryState | undefined,
  usage: Usage,
  error: string,
  damage: DamageView | undefined,
): Omit<VolumeStatus, 'stalledMs'> {
  const links = [...(state?.links.values() ?? [])];
  return {
    set,
    copies: state === undefined ? [] : links.map((link) => copyStatus(state, link)),
    error,
    ...usage,
    ...(state?.counts ?? NO_COUNTS),
    differingPieces: links.reduce((sum, { differing }) => sum + differing.size, damage?.lost?.pieces ?? 0),
  };
}
