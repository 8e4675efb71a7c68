import { type Static, Type } from 'typebox';
import { Closed, NodeIdSchema, Whole } from './record-schemas.ts';

// How long a replica was away in a failover or a move, by phase, as its new machine measured it.

/** In the order in which they occur. Each moment of an outage belongs to exactly one. */
export const OUTAGE_PHASES = [
  'detection',
  'election',
  'stop',
  'lease',
  'placement',
  'queue',
  'image',
  'data',
  'mount',
  'container',
  'healthy',
  'routed',
] as const;
export type OutagePhase = (typeof OUTAGE_PHASES)[number];

export const OutageReportSchema = Closed({
  /** `failover`: counted from the last sign of life of `previousNode`. `move`: from when the slot was taken from it. */
  kind: Type.Enum(['failover', 'move']),
  previousNode: NodeIdSchema,
  /** Only those that occurred. `healthy` is absent for a task without a health check. */
  phases: Type.Array(Closed({ phase: Type.Enum(OUTAGE_PHASES), ms: Whole() }), { maxItems: 32 }),
});
export type OutageReport = Static<typeof OutageReportSchema>;

type Phases = { readonly phases: Readonly<OutageReport['phases']> };

export const outageMs = ({ phases }: Phases, of: readonly OutagePhase[] = OUTAGE_PHASES): number =>
  phases.reduce((sum, { phase, ms }) => sum + (of.includes(phase) ? ms : 0), 0);

const formatPhaseTime = (ms: number): string => `${(ms / 1000).toFixed(ms < 10_000 ? 2 : 1)} s`;

/** One sentence without a subject. */
export function describeOutage({ kind, phases }: Pick<OutageReport, 'kind' | 'phases'>, previous: string): string {
  const total = formatPhaseTime(outageMs({ phases }));
  const since = kind === 'failover' ? `${previous} was last heard` : `it was taken from ${previous}`;
  const state = phases.some(({ phase }) => phase === 'healthy') ? 'healthy' : 'running';
  const parts = phases
    .filter(({ ms }) => ms >= 5)
    .map(({ phase, ms }) => `${phase} ${formatPhaseTime(ms)}`)
    .join(', ');
  return `${state} again ${total} after ${since}: ${parts}`;
}
