import { createRng } from '#model/random.ts';

export const TASKS = ['postgres', 'mariadb', 'sqlite', 'redis'] as const;
export type TaskName = (typeof TASKS)[number];

/** Each kind of fault: what it counts towards, and how many of those one round has. ../README.md describes them. */
export const FAULTS = {
  primary: ['cuts', 1],
  replica: ['cuts', 1],
  'in-turn': ['cuts', 2],
  'in-turn-at-once': ['cuts', 2],
  'stale-copy': ['cuts', 2],
  master: ['cuts', 1],
  site: ['cuts', 1],
  'site-majority': ['cuts', 1],
  resync: ['cuts', 1],
  'convert-to-none': ['cuts', 1],
  'convert-to-sync': ['cuts', 1],
  move: ['cuts', 1],
  'isolate-primary': ['partitions', 1],
  'isolate-replica': ['partitions', 1],
  'cut-link': ['partitions', 1],
  'kill-primary-server': ['kills', 1],
  'kill-replica-server': ['kills', 1],
  'kill-agent': ['kills', 1],
} as const;
export type Kind = keyof typeof FAULTS;
export const KINDS = Object.keys(FAULTS) as Kind[];
export const GROUPS = ['cuts', 'partitions', 'kills'] as const;
export type Counts = Readonly<Record<(typeof GROUPS)[number], number>>;

export interface Round {
  readonly kind: Kind;
  /** The task whose primary and replica are meant. The other tasks are hit wherever they are. */
  readonly task: TaskName;
  /** From 0 to 1: how far into the resync, conversion, move or partition the next step comes. */
  readonly moment: number;
  /** Where either side can be hit: whether it is the primary. */
  readonly hitsPrimary: boolean;
  /** Chooses between the two forms that some kinds have. */
  readonly isEarly: boolean;
}

export interface ScheduleOptions extends Counts {
  readonly seed: string;
  readonly kinds: readonly Kind[];
  readonly tasks: readonly TaskName[];
}

export function countsOf(rounds: readonly Pick<Round, 'kind'>[]): Counts {
  const counts = { cuts: 0, partitions: 0, kills: 0 };
  for (const { kind } of rounds) counts[FAULTS[kind][0]] += FAULTS[kind][1];
  return counts;
}

/**
 * Within each group, every kind comes once before any comes again, until the group's count is reached. It is exceeded by one
 * only if all chosen kinds have two cuts. A group without a chosen kind has no rounds.
 */
export function scheduleOf(options: ScheduleOptions): Round[] {
  const rng = createRng(options.seed);
  const placed = GROUPS.flatMap((group) => {
    const chosen = options.kinds.filter((kind) => FAULTS[kind][0] === group);
    const kinds: Kind[] = [];
    let deck: Kind[] = [];
    for (let left = options[group]; left > 0 && chosen.length > 0;) {
      if (deck.length === 0) deck = rng.shuffle(chosen);
      const kind = deck.pop() as Kind;
      if (FAULTS[kind][1] > left && chosen.some((other) => FAULTS[other][1] <= left)) continue;
      left -= FAULTS[kind][1];
      kinds.push(kind);
    }
    // Spreads each group over the whole campaign.
    return kinds.map((kind, index) => ({ kind, position: (index + rng.next()) / kinds.length }));
  });
  return placed
    .sort((a, b) => a.position - b.position)
    .map(({ kind }) => ({
      kind,
      task: rng.pick(options.tasks) as TaskName,
      moment: rng.next(),
      hitsPrimary: rng.next() < 0.6,
      isEarly: rng.next() < 0.35,
    }));
}
