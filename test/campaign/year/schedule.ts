import { createRng } from '#model/random.ts';

// The steps of a year, from a seed. Pure. ../README.md describes the values.

/** The commands that start a test stack of the project. */
const WITH_TEST_STACK = ['try', 'check', 'try-update'] as const;
/** An owner's commands. Every second one meets a fault. */
export const COMMANDS = [
  ...['drain', 'move', 'restart', 'edit', 'down-up', 'stop-start', 'put-back', 'restore', 'backup'],
  ...['verify', 'keys', 'rebalance', 'copies', 'update', 'offsite', 'push', 'bad-push'],
  ...WITH_TEST_STACK,
] as const;
export const FAULTS = ['power', 'blink', 'cable', 'switch', 'engine', 'site', 'full-disk', 'clock'] as const;
/** Steps that bring their own fault. */
export const INCIDENTS = ['cut', 'in-turn', 'slow-start', 'wrong-clock', 'reboot', 'leave-join', 'replace'] as const;
export const KINDS = [...COMMANDS, ...INCIDENTS] as const;

export type Command = (typeof COMMANDS)[number];
export type Fault = (typeof FAULTS)[number];
export type Incident = (typeof INCIDENTS)[number];
export type Kind = Command | Incident;

export const CLOCKS = ['ahead', 'behind', '1970'] as const;
export const PROJECTS = ['p1', 'p2'] as const;
const MAX_FAULT_DELAY_MS = 5000;

export interface Step {
  /** From 1. */
  readonly number: number;
  readonly kind: Kind;
  readonly project: string;
  /** Where the command is typed. */
  readonly from: number;
  /** What a drain or an incident is about. */
  readonly machine: number;
  readonly clock: (typeof CLOCKS)[number];
  readonly fault?: { readonly kind: Fault; readonly machine: number; readonly afterMs: number };
}

export interface Choices {
  readonly seed: string;
  readonly steps: number;
  readonly machines: number;
  readonly kinds: readonly Kind[];
  readonly faults: readonly Fault[];
  /** Every command meets a fault. */
  readonly isAlwaysFaulty: boolean;
}

export const startsTestStack = (kind: Kind): boolean => WITH_TEST_STACK.some((one) => one === kind);
export const isIncident = (kind: Kind): kind is Incident => INCIDENTS.some((one) => one === kind);

/** Each kind and each fault comes up once before any is repeated. */
export function scheduleYear({ seed, steps, machines, kinds, faults, isAlwaysFaulty }: Choices): Step[] {
  const rng = createRng(seed);
  const dealer = <T>(items: readonly T[]): (() => T) => {
    let left: T[] = [];
    return () => {
      if (left.length === 0) left = rng.shuffle(items);
      return left.pop() as T;
    };
  };
  const [nextKind, nextFault, nextClock, nextProject] = [
    dealer(kinds),
    dealer(faults),
    dealer(CLOCKS),
    dealer(PROJECTS),
  ];
  const anyMachine = (): number => rng.int(1, machines);
  return Array.from({ length: steps }, (_, index): Step => {
    const kind = nextKind();
    const step = {
      number: index + 1,
      kind,
      project: nextProject(),
      from: anyMachine(),
      machine: anyMachine(),
      clock: nextClock(),
    };
    if (isIncident(kind) || !(isAlwaysFaulty || rng.next() < 0.5)) return step;
    return { ...step, fault: { kind: nextFault(), machine: anyMachine(), afterMs: rng.int(0, MAX_FAULT_DELAY_MS) } };
  });
}

export function describeStep({ number, kind, project, from, machine, clock, fault }: Step): string {
  const isAboutMachine = kind === 'drain' || (isIncident(kind) && kind !== 'slow-start' && kind !== 'cut');
  const what = `${number}: ${kind} ${isAboutMachine ? `node${machine}` : project}${kind === 'wrong-clock' ? ` (${clock})` : ''}`;
  if (isIncident(kind)) return what;
  const name = fault?.kind === 'clock' ? `clock (${clock})` : fault?.kind;
  return `${what} from node${from}${fault ? `, ${name} of node${fault.machine} after ${fault.afterMs} ms` : ''}`;
}
