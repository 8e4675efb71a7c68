import { assertNever } from '#model/ids.ts';
import { createRng, type Rng } from '#model/random.ts';
import {
  choose,
  EXPOSURES,
  hasBadImage,
  isLongRunning,
  NETWORK_CHOICES,
  type Project,
  type Service,
  TAGS,
} from './project.ts';

// An owner's steps: which are possible, what they edit and run, and a random list of them. Pure. ../README.md describes each kind.

/** How often each kind is chosen where it is possible. */
const WEIGHTS = {
  up: 2,
  recreate: 1,
  'edit-variable': 2,
  'edit-port': 2,
  'edit-networks': 1,
  'edit-files': 2,
  reload: 2,
  image: 3,
  'rename-service': 2,
  'rename-key': 1,
  'rename-volume': 1,
  restart: 2,
  crash: 2,
  stop: 2,
  start: 8,
  down: 1,
  'down-volumes': 1,
  reboot: 2,
  'power-cut': 2,
  return: 1,
  partition: 2,
  heal: 1,
} as const;

export type Kind = keyof typeof WEIGHTS;
export const KINDS = Object.keys(WEIGHTS) as Kind[];

export interface Step {
  readonly kind: Kind;
  /** A service's id. A fault hits the machine of that service. */
  readonly service?: string;
  readonly value?: string;
}

/** What the steps so far have left, if all went as intended. */
export interface Situation {
  readonly project: Project;
  readonly phase: 'down' | 'up' | 'stopped';
  /** The step that ends the present fault. */
  readonly awaits?: 'return' | 'heal' | undefined;
}

export const formatStep = ({ kind, service, value }: Step): string => [kind, service, value].filter(Boolean).join(':');
export const formatSteps = (steps: readonly Step[]): string => steps.map(formatStep).join();
export const atStart = (project: Project): Situation => ({ project, phase: 'down' });

function variants(kind: Kind, { project }: Situation): Step[] {
  const services = project.services.filter(isLongRunning);
  const each = (isFit: (service: Service) => boolean = () => true): Step[] =>
    services.filter(isFit).map(({ id }) => ({ kind, service: id }));
  const withValues = (values: (service: Service) => readonly string[]): Step[] =>
    services.flatMap((one) => values(one).map((value) => ({ kind, service: one.id, value })));
  switch (kind) {
    case 'edit-port':
      return withValues((one) => EXPOSURES.filter((value) => one.role === 'server' && value !== one.exposure));
    case 'edit-networks':
      return withValues((one) => NETWORK_CHOICES.filter((value) => project.hasNetworks && value !== one.networks));
    case 'image':
      return withValues((one) => TAGS.filter((tag) => tag !== one.tag && (tag !== 'unhealthy' || one.hasHealthCheck)));
    case 'edit-files':
      return services.some(({ config }) => config) ? [{ kind }] : [];
    case 'reload':
      return each(({ config }) => config !== undefined);
    case 'rename-key':
    case 'rename-volume':
      return each(({ places }) => places.includes('named'));
    case 'restart':
    case 'stop':
      return [{ kind }, ...each()];
    case 'edit-variable':
    case 'rename-service':
    case 'crash':
    case 'reboot':
    case 'power-cut':
    case 'partition':
      return each();
    default:
      return [{ kind }];
  }
}

export function possibleSteps(situation: Situation): Step[] {
  const { project, phase, awaits } = situation;
  const ofKinds = (kinds: readonly Kind[]): Step[] => kinds.flatMap((kind) => variants(kind, situation));
  if (awaits !== undefined) return [{ kind: awaits }];
  if (phase === 'down') return [{ kind: 'up' }];
  if (phase === 'stopped') return ofKinds(['start', 'up', 'edit-variable', 'edit-files', 'down', 'reboot']);
  const broken = project.services.find(hasBadImage);
  if (broken === undefined) return ofKinds(KINDS.filter((kind) => !['start', 'return', 'heal'].includes(kind)));
  const repairs = ['1', '2'].map((value): Step => ({ kind: 'image', service: broken.id, value }));
  return broken.tag === 'unhealthy' ? [...repairs, { kind: 'crash', service: broken.id }] : repairs;
}

function editService(service: Service, { kind, value }: Step): Service {
  const { volume } = service;
  switch (kind) {
    case 'edit-variable':
      return { ...service, revision: service.revision + 1 };
    case 'edit-port':
      return { ...service, exposure: value as Service['exposure'] };
    case 'edit-networks':
      return { ...service, networks: value as Service['networks'] };
    case 'image':
      return { ...service, tag: value as Service['tag'] };
    case 'rename-service':
      return { ...service, name: `${service.name}x`, revision: service.revision + 1 };
    case 'rename-key':
      return { ...service, volume: { key: `${volume.key}x`, formerKey: volume.formerKey ?? volume.key } };
    case 'rename-volume':
      return { ...service, volume: { key: `${volume.key}x` } };
    default:
      return service;
  }
}

export function after(before: Situation, step: Step): Situation {
  const { kind } = step;
  const project = {
    ...before.project,
    services: before.project.services.map((one) => (one.id === step.service ? editService(one, step) : one)),
    edition: before.project.edition + (kind === 'edit-files' || kind === 'reload' ? 1 : 0),
  };
  if (kind === 'power-cut') return { ...before, awaits: 'return' };
  if (kind === 'partition') return { ...before, awaits: 'heal' };
  if (kind === 'reboot') return before;
  if (kind === 'down' || kind === 'down-volumes') return { project, phase: 'down' };
  return { project, phase: kind === 'stop' ? 'stopped' : 'up' };
}

/** The arguments of `compose`, for the project as the step has edited it. Undefined for a fault. */
export function commandOf(step: Step, { services, waits }: Project): string[] | undefined {
  const names = services.filter(({ id }) => id === step.service).map(({ name }) => name);
  // Docker's `--wait` succeeds or fails by chance if a container exits.
  const canWait = waits && services.every((one) => isLongRunning(one) && one.tag !== 'crashing');
  const up = ['up', '-d', ...(canWait ? ['--wait'] : [])];
  switch (step.kind) {
    case 'up':
    case 'edit-variable':
    case 'edit-port':
    case 'edit-networks':
    case 'edit-files':
    case 'image':
    case 'rename-key':
    case 'rename-volume':
      return up;
    case 'recreate':
      return [...up, '--force-recreate'];
    case 'rename-service':
      return [...up, '--remove-orphans'];
    case 'reload':
      return ['exec', '-T', ...names, 'kill', '-HUP', '1'];
    case 'restart':
    case 'stop':
    case 'start':
    case 'down':
      return [step.kind, ...names];
    case 'down-volumes':
      return ['down', '-v'];
    case 'crash':
    case 'reboot':
    case 'power-cut':
    case 'return':
    case 'partition':
    case 'heal':
      return undefined;
    default:
      return assertNever(step.kind);
  }
}

function chooseStep(rng: Rng, possible: readonly Step[]): Step {
  const kinds = [...new Set(possible.map(({ kind }) => kind))];
  const lots = kinds.flatMap((kind) => Array<Kind>(WEIGHTS[kind]).fill(kind));
  const chosen = choose(rng, lots);
  const ofKind = possible.filter(({ kind }) => kind === chosen);
  return choose(rng, ofKind);
}

/** `count` steps, and one more if a fault has to end. */
export function generateSteps(seed: string, project: Project, count: number): Step[] {
  const rng = createRng(`steps ${seed}`);
  const steps: Step[] = [];
  let situation = atStart(project);
  while (steps.length < count || situation.awaits !== undefined) {
    const step = chooseStep(rng, possibleSteps(situation));
    steps.push(step);
    situation = after(situation, step);
  }
  return steps;
}

const findPossible = (situation: Situation, text: string): Step | undefined =>
  possibleSteps(situation).find((step) => formatStep(step) === text);

/** Reads what `formatSteps` wrote. Throws if a step is not possible at its place. */
export function parseSteps(text: string, project: Project): Step[] {
  let situation = atStart(project);
  return text.split(',').map((word) => {
    const step = findPossible(situation, word);
    if (step === undefined)
      throw new Error(`--play: '${word}' is not possible there; these are: ${formatSteps(possibleSteps(situation))}`);
    situation = after(situation, step);
    return step;
  });
}

function withoutImpossible(steps: readonly Step[], project: Project): Step[] {
  let situation = atStart(project);
  return steps.filter((step) => {
    if (findPossible(situation, formatStep(step)) === undefined) return false;
    situation = after(situation, step);
    return true;
  });
}

/** Shorter lists with the same first and last step, the shortest first. Each lacks one run of steps. */
export function shorterLists(steps: readonly Step[], project: Project): Step[][] {
  const lists = new Map<string, Step[]>();
  for (let length = steps.length - 2; length > 0; length--)
    for (let from = 1; from + length < steps.length; from++) {
      const list = withoutImpossible(steps.toSpliced(from, length), project);
      if (list.at(-1) === steps.at(-1)) lists.set(formatSteps(list), list);
    }
  return [...lists.values()];
}
