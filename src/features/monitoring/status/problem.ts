import type { SlotView } from '#services/api/schemas.ts';

export interface Problem {
  readonly kind:
    | 'cluster'
    | 'machine'
    | 'task'
    | 'data'
    | 'lost-writes'
    | 'image'
    | 'offsite'
    | 'domain'
    | 'update'
    | 'check'
    | 'capacity'
    | 'git';
  readonly name: string;
  readonly problem: string;
  readonly next: string;
  /** Nothing is broken: the cluster does all that its size and settings allow. `status` does not fail for it. */
  readonly isAdvice?: true;
  readonly failoverWaits?: readonly SlotView['failoverWait'][];
  /** The machine whose problem explains this one, which people are then not shown. */
  readonly causedBy?: string | undefined;
  /** Of such a machine: what follows from it. */
  readonly effect?: string;
  /** `critical`: tasks are down. `warning`: a further failure would stop tasks or lose data. */
  readonly severity?: 'critical' | 'warning' | 'notice';
}

export interface ProblemLine extends Problem {
  /** Its name, and how many more have the same problem. */
  readonly title: string;
}
