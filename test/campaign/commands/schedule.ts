import { createRng, type Rng } from '#model/random.ts';

// A project and the commands that its user runs, from a seed. Pure. ../README.md describes the values.

export const STEPS = [
  ...['up', 'up-edited', 'up-clone', 'up-older', 'up-diverged', 'delete-files', 'use-project', 'use-cluster'],
  ...['down', 'stop', 'start', 'restart', 'restart-cleaned', 'rename-service', 'rename-project', 'regroup'],
  ...['volume-cp', 'backup', 'restore-task', 'restore-stack', 'rollback', 'rollback-with-data'],
  ...['import-volumes', 'replace-volumes', 'import-docker', 'import-binds'],
] as const;
export const DELETIONS = [
  ...['down-v', 'down-v-by-name', 'down-v-one-volume', 'rm-fv', 'compose-rm-v', 'api-delete'],
  ...[
    'down-v-other-folder',
    'down-other-folder',
    'rm-other-folder',
    'up-other-folder',
    'down-service',
    'rm-f',
    'page-remove',
    'keep-one',
  ],
  ...['volume-rm', 'backup-rm', 'volume-discard'],
] as const;
export const FAULTS = ['failing-backups', 'kill-command', 'kill-agent', 'kill-peer'] as const;
export type StepKind = (typeof STEPS)[number];
export type DeletionKind = (typeof DELETIONS)[number];
export type FaultKind = (typeof FAULTS)[number];

export interface Shape {
  /** What `./files` holds: a database that the application writes, or photos that it only reads. */
  readonly files: 'database' | 'library';
  /** A second service, with a volume of its own. */
  readonly hasWorker: boolean;
  readonly isWorkerVolumeAnonymous?: boolean;
  /** The main service has the named volume `more` too. */
  readonly hasSecondVolume?: boolean;
  readonly hasHostPath: boolean;
  /** The local engine has the project's volume, from its time under Docker. */
  readonly hasDockerVolume: boolean;
  readonly backupEvery: '1h' | '2s';
  /** The peer that the commands talk to. */
  readonly node: 1 | 2;
}

export interface Fault {
  readonly kind: FaultKind;
  /**
   * Of a kill: `delayMs` after the command's start, while a container is being stopped, or `delayMs` after that has ended. If the
   * command ends before that moment, a peer is killed after it.
   */
  readonly moment: 'start' | 'stopping' | 'stopped';
  readonly delayMs: number;
  readonly victim: 1 | 2 | 'master';
  /** Backups fail during this many steps. */
  readonly steps: number;
}

export interface Step {
  readonly kind: StepKind;
  readonly fault?: Fault;
  /** If it replaces data, the command that its message names is run next. */
  readonly isUndone: boolean;
  /** Chooses among backups or copies of the folder. */
  readonly choice: number;
}

type State = 'running' | 'stopped' | 'down';

export interface Deletion {
  readonly kind: DeletionKind;
  readonly fault?: Fault;
  /** The state of the project when the command is typed. */
  readonly from: State;
  /**
   * When data comes back from the trash: at once, or after an `up` on empty volumes. With `twice`, the writes of that `up` are then
   * brought back too, and the first data once more.
   */
  readonly returns: 'at-once' | 'after-up' | 'twice';
  /** A kill meets the command that brings the data back, instead of the one that deletes it. */
  readonly isReturnKilled: boolean;
  readonly choice: number;
}

export interface Plan {
  readonly shape: Shape;
  readonly steps: readonly (Step | Deletion)[];
}

export const isDeletion = (step: Step | Deletion): step is Deletion => 'returns' in step;

const DEPLOYING: readonly StepKind[] = [
  ...([
    'up',
    'up-edited',
    'up-clone',
    'up-older',
    'up-diverged',
    'delete-files',
    'use-project',
    'use-cluster',
  ] as const),
  ...(['rename-service', 'rename-project', 'regroup', 'import-volumes', 'replace-volumes', 'import-binds'] as const),
];
const STARTING: readonly StepKind[] = [...DEPLOYING, 'start', 'restart', 'restart-cleaned', 'volume-cp'];
/** These need what the cluster remembers of the project besides its data. */
const AFTER_DELETIONS: readonly StepKind[] = ['up', 'up-edited', 'up-clone', 'up-older', 'rename-service', 'restart'];
/** The others have the weight 1. A step that needs a certain project or state gets more, so that it is not rare. */
const WEIGHTS: Partial<Record<StepKind, number>> = {
  ...{ down: 2, stop: 2, start: 6, 'rename-service': 2, 'volume-cp': 2, 'restore-task': 2, 'restore-stack': 2 },
  ...{ 'rollback-with-data': 2, 'replace-volumes': 2, 'import-docker': 2, 'import-binds': 8 },
};

const pick = <T>(rng: Rng, items: readonly T[]): T => rng.pick(items) as T;

function isPossible(kind: StepKind, shape: Shape, state: State, before: readonly Step[]): boolean {
  if (state === 'down' && !DEPLOYING.includes(kind)) return false;
  switch (kind) {
    case 'start':
      return state === 'stopped';
    case 'stop':
      return state === 'running';
    case 'up-diverged':
      return shape.files === 'database';
    case 'rename-project':
    case 'regroup':
      return !shape.hasHostPath;
    case 'import-binds':
      return shape.hasHostPath && !before.some((step) => step.kind === kind && step.fault === undefined);
    case 'import-volumes':
    case 'replace-volumes':
    case 'import-docker':
      return shape.hasDockerVolume;
    default:
      return true;
  }
}

/** Whether the task has been updated since it was created. */
function hasRevisions(steps: readonly Step[]): boolean {
  const created = steps.findLastIndex(({ kind }) => ['down', 'rename-service', 'rename-project'].includes(kind));
  const later = steps.slice(created + (steps[created]?.kind === 'down' || created < 0 ? 2 : 1));
  return later.some(({ kind }) => ['up', 'up-edited', 'import-binds'].includes(kind));
}

function faultOf(rng: Rng, share: number): { readonly fault?: Fault } {
  if (rng.next() > share) return {};
  const fault: Fault = {
    kind: pick(rng, [...FAULTS, 'failing-backups', 'kill-command']),
    moment: pick(rng, ['start', 'stopping', 'stopped', 'stopped']),
    delayMs: Math.round(600 * rng.next() ** 2),
    victim: pick(rng, [1, 2, 'master']),
    steps: rng.int(1, 2),
  };
  return { fault };
}

function stepOf(rng: Rng, kind: StepKind): Step {
  return { kind, isUndone: rng.next() < 0.5, choice: rng.int(0, 999), ...faultOf(rng, 0.3) };
}

function deletionOf(rng: Rng, kind: DeletionKind): Deletion {
  const from = pick<State>(rng, ['running', 'running', 'running', 'stopped', 'down']);
  return {
    kind,
    from: from === 'down' && !kind.startsWith('down-v') ? 'running' : from,
    returns: pick(rng, ['at-once', 'at-once', 'after-up', 'after-up', 'twice']),
    isReturnKilled: rng.next() < 0.3,
    choice: rng.int(0, 999),
    ...faultOf(rng, 0.4),
  };
}

function withoutDeletions(seed: string): Plan {
  const rng = createRng(seed);
  const shape: Shape = {
    files: pick(rng, ['database', 'library']),
    hasWorker: rng.next() < 0.25,
    hasHostPath: rng.next() < 0.2,
    hasDockerVolume: rng.next() < 0.35,
    backupEvery: rng.next() < 0.15 ? '2s' : '1h',
    node: pick(rng, [1, 2]),
  };
  const steps = [stepOf(rng, shape.hasDockerVolume && rng.next() < 0.6 ? 'import-volumes' : 'up')];
  let state: State = 'running';
  for (const length = rng.int(5, 7); steps.length < length;) {
    const possible: StepKind[] = STEPS.filter((kind) => isPossible(kind, shape, state, steps));
    const kind = pick(
      rng,
      possible.flatMap((one) => Array.from({ length: WEIGHTS[one] ?? 1 }, () => one)),
    );
    if (kind.startsWith('restore-') && !steps.some((step) => step.kind === 'backup' && step.fault === undefined)) {
      // Anywhere before, but not while the project is down.
      const places = steps.flatMap((step, i) => (step.kind === 'down' ? [] : i + 1));
      steps.splice(pick(rng, places), 0, { kind: 'backup', isUndone: false, choice: 0 });
    }
    if (kind.startsWith('rollback') && !hasRevisions(steps)) {
      steps.push(stepOf(rng, pick(rng, ['up', 'up-edited'])));
      state = 'running';
    }
    steps.push(stepOf(rng, kind));
    if (kind === 'down' || kind === 'stop') state = kind === 'down' ? 'down' : 'stopped';
    else if (STARTING.includes(kind)) state = 'running';
  }
  return { shape, steps };
}

/**
 * The deletions come last, and have their own random numbers. `SEED+none` is the same sequence without them, and
 * `SEED+KIND` has only the first step and that deletion.
 */
export function planOf(fullSeed: string): Plan {
  const [seed = '', only] = fullSeed.split('+');
  const { shape, steps } = withoutDeletions(seed);
  if (only === 'none') return { shape, steps };
  const named = DELETIONS.find((kind) => kind === only);
  if (only !== undefined && named === undefined)
    throw new Error(`--seed: ${only} is not none or one of ${DELETIONS.join(', ')}`);
  const rng = createRng(`${seed} deletions`);
  const kinds = named
    ? [named]
    : Array.from({ length: rng.int(1, 2) }, () => pick<DeletionKind>(rng, [...DELETIONS, 'down-v']));
  const deletions = kinds.map((kind) => deletionOf(rng, kind));
  return {
    shape: {
      ...shape,
      ...(kinds.includes('volume-rm') && { hasWorker: true }),
      ...(kinds.includes('compose-rm-v') && { hasWorker: true, isWorkerVolumeAnonymous: true }),
      ...(kinds.includes('down-v-one-volume') && { hasSecondVolume: true }),
    },
    steps: named
      ? [...steps.slice(0, 1), ...deletions]
      : [...steps, ...deletions, stepOf(rng, pick(rng, AFTER_DELETIONS))],
  };
}
