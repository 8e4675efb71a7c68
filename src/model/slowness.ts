import { type Static, Type } from 'typebox';
import { Closed, NodeIdSchema, Whole } from './record-schemas.ts';
import { VolumeTimes } from './volume-status.ts';

// What `why` measures on a replica's machine, and what it concludes.

const Amount = Type.Number({ minimum: 0 });
/** The time for which pauses and freezes are reported. */
export const INTERRUPTIONS_WINDOW_MS = 300_000;
/** The kernel's pressure figures are averages over this time. */
export const PRESSURE_WINDOW_MS = 10_000;

/** From a replica's cgroups. What the kernel does not tell is absent. */
export const Starvation = Closed({
  /** The share of the time in which one of its threads was ready to run, but did not. */
  cpuWait: Type.Optional(Closed({ percent: Amount, windowMs: Amount })),
  memoryWaitPercent: Type.Optional(Amount),
  /** Of its limit, with the page cache. */
  memoryUsedPercent: Type.Optional(Amount),
  /** The share of scheduler periods since its start in which it has reached its CPU limit. */
  everThrottledPercent: Amount,
  /** The growth of counters in `ms`. Absent if the figures above rule out a shortage. */
  sample: Type.Optional(
    Closed({
      ms: Amount,
      throttledPercent: Amount,
      usedCores: Amount,
      machineCpuPercent: Amount,
      /** Pages that it had to read again, because they had been evicted. */
      refaults: Type.Optional(Amount),
    }),
  ),
});
export type Starvation = Static<typeof Starvation>;

export const Pauses = Closed({ windowMs: Amount, count: Whole(), totalMs: Amount, longestMs: Amount });
export type Pauses = Static<typeof Pauses>;

export const VolumeReadings = Closed({
  ...VolumeTimes.properties,
  /** From the primary to the machines that can hold a copy. Measured only if flushes are slow. */
  pings: Type.Array(Closed({ node: NodeIdSchema, ms: Amount }), { maxItems: 16 }),
});
export type VolumeReadings = Static<typeof VolumeReadings>;

/** Flushes count as slow from this mean, once they add up to a second. A disk or a LAN that is in order takes less. */
export const hasSlowFlushes = ({ waits }: VolumeTimes): boolean => waits.ms >= Math.max(1000, 5 * waits.count);

/** `starvation` and `volume` are absent if they could not be read. */
export const Readings = Closed({
  starvation: Type.Optional(Starvation),
  volume: Type.Optional(VolumeReadings),
  pauses: Pauses,
});
export type Readings = Static<typeof Readings>;

const FINDING_KINDS = [
  ...(['flush', 'resync', 'backup-pause', 'freeze'] as const),
  ...(['cpu-limit', 'machine-cpu', 'memory-limit', 'machine-memory'] as const),
];

const Finding = Type.Object({
  kind: Type.Unsafe<(typeof FINDING_KINDS)[number]>(Type.String({ description: FINDING_KINDS.join(' | ') })),
  slot: Type.Number(),
  node: Type.String({ description: "the machine that causes the delay; the replica's own if no other is known to" }),
  windowMs: Type.Number({ description: 'the figure is of this much time before now' }),
  ms: Type.Optional(Type.Number({ description: 'the mean of flushes, or the sum of pauses or freezes' })),
  percent: Type.Optional(Type.Number({ description: "the share of the time that it waited, or a resync's progress" })),
  count: Type.Optional(Type.Number({ description: 'flushes, pauses, freezes, or pages that were read again' })),
  explanation: Type.String(),
  remedy: Type.String({ description: 'what `next` does, or what helps if no command does' }),
  next: Type.Optional(Type.String({ description: 'the command that helps' })),
});
export type Finding = Static<typeof Finding>;

export const Slowness = Type.Object(
  {
    findings: Type.Array(Finding),
    unmeasured: Type.Array(Type.Object({ explanation: Type.String() }), {
      description: 'causes that could not be checked',
    }),
  },
  { description: 'what slows its replicas; absent if none runs' },
);
export type Slowness = Static<typeof Slowness>;
