import type { Generation } from './generation.ts';
import type { TaskId } from './ids.ts';

// An incident is something that happened to a replica on its machine. It is recorded for `why` and `events` and decides nothing.

export const INCIDENT_KINDS = [
  'killed',
  'frozen',
  'thawed',
  'restarting',
  'check-failed',
  'start-failed',
  'backup-failed',
  'rebooted',
  'peer-restarted',
  'hook-failed',
] as const;
export type IncidentKind = (typeof INCIDENT_KINDS)[number];

/** Longest reason, in characters. */
export const INCIDENT_REASON_LENGTH = 512;
/** Share of a task's history that incidents may take, so that a crash loop does not displace its placement decisions. */
export const INCIDENTS_PER_TASK = 24;

export interface Incident {
  readonly taskId: TaskId;
  readonly slot: number;
  readonly generation: Generation;
  readonly kind: IncidentKind;
  readonly reason: string;
}

export const isIncidentKind = (what: string): boolean => INCIDENT_KINDS.some((kind) => kind === what);
