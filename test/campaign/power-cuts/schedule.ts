import { createRng } from '#model/random.ts';

export const TASKS = ['postgres', 'sqlite', 'files'] as const;
export type TaskName = (typeof TASKS)[number];
const SCOPES = ['single', 'pair', 'site'] as const;
const MOMENTS = ['after-backup', 'writes', 'backup', 'restore', 'move'] as const;
export type Scope = (typeof SCOPES)[number];
export type Moment = (typeof MOMENTS)[number];

export interface Round {
  readonly scope: Scope;
  /** `restore` takes two cuts: of the task's host, and of `scope` while its successor restores. */
  readonly moment: Moment;
  readonly task: TaskName;
  /** From the start of the backup, restore or move to the cut. */
  readonly delayMs: number;
  /** The other two hosts, in an order that picks a move's destination and the second of a pair. */
  readonly reversed: boolean;
  /** A single host stays off until its tasks have been checked on the others. */
  readonly staysOff: boolean;
  /** A move's destination loses power first, not its source. */
  readonly cutsDestination: boolean;
}

const MAX_DELAY_MS: Readonly<Record<Moment, number>> = {
  'after-backup': 0,
  writes: 3_000,
  backup: 120,
  restore: 150,
  move: 1_000,
};

type Plan = Pick<Round, 'scope' | 'moment'> & Partial<Round>;

/**
 * Every campaign starts alike. The files restart on their own disk, which has lost what was not flushed; then they fail over
 * to a backup taken on the renumbered disk. The first is repeated because a journal commit may happen to precede the cut.
 */
const OPENING: readonly Plan[] = [
  { scope: 'site', moment: 'after-backup', task: 'files' },
  { scope: 'single', moment: 'after-backup', task: 'files', staysOff: true },
  { scope: 'site', moment: 'after-backup', task: 'files' },
  { scope: 'pair', moment: 'backup' },
  { scope: 'single', moment: 'restore', task: 'postgres' },
  { scope: 'single', moment: 'move' },
];
/** During a restore only two hosts are up, so a pair is the whole site. */
const COMBINATIONS: readonly Plan[] = SCOPES.flatMap((scope) => MOMENTS.map((moment) => ({ scope, moment }))).filter(
  ({ scope, moment }) => scope !== 'pair' || moment !== 'restore',
);

export const cutsOf = ({ moment }: Plan): number => (moment === 'restore' ? 2 : 1);

/** Rounds with exactly `cuts` power cuts: the opening, then all combinations in random order, again and again. */
export function scheduleOf(seed: string, cuts: number): Round[] {
  const rng = createRng(seed);
  const rounds: Round[] = [];
  const plans = [...OPENING];
  for (let left = cuts; left > 0;) {
    if (plans.length === 0) plans.push(...rng.shuffle(COMBINATIONS));
    const plan = plans.shift() as Plan;
    if (cutsOf(plan) > left) continue;
    left -= cutsOf(plan);
    rounds.push({
      task: rng.pick(TASKS) as TaskName,
      delayMs: rng.int(0, MAX_DELAY_MS[plan.moment]),
      reversed: rng.next() < 0.5,
      staysOff: plan.scope === 'single' && plan.moment !== 'restore' && rng.next() < 0.6,
      cutsDestination: plan.moment === 'move' && rng.next() < 0.5,
      ...plan,
    });
  }
  return rounds;
}
