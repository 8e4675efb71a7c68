import { type Static, Type } from 'typebox';
import { Closed, NodeIdSchema, Whole } from './record-schemas.ts';

// How long a replica was away in a failover or a move, by phase, as its new machine measured it.

/** First records version with these reports. */
export const OUTAGE_VERSION = 11;

/** In the order in which they occur. Each moment of an outage belongs to exactly one. */
export const OUTAGE_PHASES = [
  'detection',
  'election',
  'stop',
  'lease',
  'placement',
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

export const outageMs = (
  { phases }: Pick<OutageReport, 'phases'>,
  of: readonly OutagePhase[] = OUTAGE_PHASES,
): number => phases.reduce((sum, { phase, ms }) => sum + (of.includes(phase) ? ms : 0), 0);
