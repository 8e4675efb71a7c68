import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import { hasSlowFlushes, type VolumeReadings } from '#model/slowness.ts';
import { type Advice, BUSY_PERCENT, type Cause, type Machine, moveCommand, type Situation, span } from './situation.ts';

// What a replicated volume costs its task: slow flushes, and resyncs.

/** With so much data in each flush, a ping says nothing about the time on the network. */
const BULK_BYTES = 256 * 1024;
const WATCH: Advice = { remedy: 'to see the state of its copies', next: 'task-org volume ls' };

interface Copy {
  readonly machine: Machine;
  /** Means of its flushes. */
  readonly ms: number;
  readonly bytes: number;
}

const machineOf = ({ machine, others }: Situation, node: NodeId): Machine | undefined =>
  [machine, ...others].find(({ id }) => id === node);

/** Slowest first. */
function timedCopies(situation: Situation, { copies }: VolumeReadings): Copy[] {
  const timed = copies.flatMap(({ node, roundTrips: { count, ms, bytes } }) => {
    const machine = machineOf(situation, node);
    return machine && count > 0 ? { machine, ms: ms / count, bytes: bytes / count } : [];
  });
  return timed.sort((a, b) => b.ms - a.ms);
}

/** `ownMs` is the mean of the task's own copy. Only the time beyond it delays the task, so the ping is compared with that. */
function blame(own: Machine, { machine, ms, bytes }: Copy, ownMs: number, pingMs: number | undefined): string {
  const isBusy = ({ cpuPercent }: Machine): boolean => cpuPercent >= BUSY_PERCENT;
  const disk = isBusy(machine) ? 'its disk or its busy CPUs' : 'its disk';
  const took = `${machine.name} takes ${span(ms)}`;
  if (machine === own) return `${took}, because of ${disk}`;
  if (pingMs === undefined) return `${took}, and answers no ping`;
  const measured = `${took} and a ping ${span(pingMs)}`;
  // The agents answer the pings, so those wait for a CPU too.
  const network = isBusy(machine) || isBusy(own) ? 'the network or busy CPUs' : 'the network';
  if (pingMs >= (ms - ownMs) / 2) return `${measured}, so the cause is ${network}`;
  if (bytes < BULK_BYTES) return `${measured}, so the cause is ${disk}`;
  return `${measured}, so the cause is ${disk}, or the network's bandwidth`;
}

/** A copy cannot be moved by itself: it leaves a machine that is drained. */
function adviseOn(situation: Situation, volume: VolumeReadings, slow: Copy, faster: readonly Copy[]): Advice {
  const { machine, others, owner } = situation;
  const { name } = slow.machine;
  const isOwn = slow.machine === machine;
  const move = isOwn
    ? moveCommand(
        situation,
        faster.map((copy) => copy.machine),
      )
    : undefined;
  if (isOwn && move === undefined) return { remedy: `only a faster disk in ${name} helps` };
  const isSpare = ({ id, mayHoldCopy }: Machine): boolean =>
    mayHoldCopy &&
    !volume.copies.some(({ node }) => node === id) &&
    volume.pings.some(({ node, ms }) => node === id && ms < slow.ms / 2);
  if (others.some(isSpare))
    return { remedy: `to move this copy and all tasks off ${name}`, next: `task-org node drain ${name}` };
  const convert = `task-org volume convert ${owner.name} --to none`;
  return {
    remedy:
      'no faster machine can take the copy; to do without it, and lose the writes since the last backup in a failover',
    next: move === undefined ? convert : `${convert} && ${move}`,
  };
}

export function slowFlushes(situation: Situation, volume: VolumeReadings): Cause[] {
  const { waits, windowMs, stalledMs } = volume;
  const own = { kind: 'flush', node: situation.machine.name } as const;
  if (stalledMs > 0) {
    const explanation = `a write to its volume has been waiting for ${span(stalledMs)}`;
    return [{ ...own, windowMs: stalledMs, ms: stalledMs, count: 1, explanation, ...WATCH }];
  }
  if (!hasSlowFlushes(volume)) return [];
  const ms = waits.ms / waits.count;
  const figures = { ...own, windowMs, ms, count: waits.count };
  const took = `a flush took ${span(ms)} on average in the last ${span(windowMs)} (${waits.count} in all)`;
  const copies = timedCopies(situation, volume);
  const [slowest] = copies;
  // A far slower copy has delayed only a few of these flushes, as one does that has just ended its resync.
  if (slowest === undefined || slowest.ms < ms / 2 || slowest.ms > 4 * ms)
    return [{ ...figures, explanation: `${took}; no copy's round trip explains that`, ...WATCH }];
  // No other copy can be blamed while the task's own disk is about as slow.
  const slow = copies.find(({ machine, ms }) => machine === situation.machine && ms >= 0.75 * slowest.ms) ?? slowest;
  const faster = copies.filter((copy) => copy.ms < 0.75 * slowest.ms);
  const pingMs = volume.pings.find(({ node }) => node === slow.machine.id)?.ms;
  const rest = copies.filter((copy) => copy !== slow).map((copy) => `${copy.machine.name} takes ${span(copy.ms)}`);
  const ownMs = copies.find(({ machine }) => machine === situation.machine)?.ms ?? 0;
  const explanation = [took, blame(situation.machine, slow, ownMs, pingMs), ...rest].join('; ');
  const advice = volume.copies.some(({ resync }) => resync)
    ? { ...WATCH, remedy: 'the resync shares the disks and the network; to see when it has ended' }
    : adviseOn(situation, volume, slow, faster);
  return [{ ...figures, node: slow.machine.name, explanation, ...advice }];
}

export function resyncs(situation: Situation, { copies, windowMs }: VolumeReadings): Cause[] {
  return copies.flatMap(({ node: id, resync }) => {
    if (resync === undefined) return [];
    const { doneBytes, totalBytes, sentBytes } = resync;
    const node = machineOf(situation, id)?.name ?? id;
    const percent = Math.floor((100 * doneBytes) / Math.max(1, totalBytes));
    const sent = `a resync to ${node} has sent ${formatBytes(sentBytes)} in the last ${span(windowMs)}`;
    const explanation = `${sent}; it has compared ${percent} % of ${formatBytes(totalBytes)}`;
    return {
      kind: 'resync',
      node,
      windowMs,
      percent,
      explanation,
      ...WATCH,
      remedy: 'it ends by itself; to follow it',
    };
  });
}
