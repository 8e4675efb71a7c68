import { dataSetsOf } from '#core/state/apply-data.ts';
import { imagesIn } from '#core/state/image-references.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import { normalizeImage } from '#model/image-reference.ts';
import type { SecretKind } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { apiTokens } from './core.ts';

// What belongs to the stacks of a limited token.

/** What other features know about stacks. */
export interface StackLookups {
  /** By name. `dataOwners`: its removed tasks whose data is kept. */
  readonly stacks: (state: ClusterState) => ReadonlyMap<string, { readonly dataOwners: readonly string[] }>;
  readonly secret: (
    state: ClusterState,
    kind: SecretKind,
    name: string,
  ) => { readonly stack?: string; readonly versionOf?: string } | undefined;
  readonly seedPrefix: (stack: string) => string;
}

export interface Scope {
  /** Those of the token. */
  readonly stacks: readonly string[];
  readonly state: ClusterState;
  readonly lookups: StackLookups;
}

export const forbidden = (problem: string, step: string): TaskOrgError =>
  new TaskOrgError('forbidden', problem, { hint: `${step}, or use a token that is not limited to stacks` });

/** The real stack, if `stack` is a test stack. */
export const originalOf = ({ state }: Scope, stack: unknown): string | undefined =>
  state.tasks.values().find(({ spec }) => spec.copyOf && spec.stack === stack)?.spec.copyOf?.stack;

/** A test stack is nobody's own, whatever its name. */
export const isOwn = (scope: Scope, stack: unknown): boolean =>
  scope.stacks.some((one) => one === stack) && originalOf(scope, stack) === undefined;

/** The token's stacks and their test stacks. */
export function visibleStacks(scope: Scope): Set<unknown> {
  const visible = new Set<unknown>(scope.stacks);
  for (const { spec } of scope.state.tasks.values())
    if (spec.copyOf && scope.stacks.includes(spec.copyOf.stack)) visible.add(spec.stack);
    else if (spec.copyOf) visible.delete(spec.stack);
  return visible;
}

export const specsOf = ({ state }: Scope): TaskSpec[] =>
  [...state.tasks.values()].flatMap((task) => [task, ...(task.rollout?.held ?? [])]).map(({ spec }) => spec);

/** The stack that a name such as `STACK-web` or `STACK_default` is reserved for: the longest that exists or has a token. */
export function stackOfName(scope: Scope, name: string, separator: '-' | '_'): string | undefined {
  const { state, lookups } = scope;
  const known = [
    ...scope.stacks,
    ...lookups.stacks(state).keys(),
    ...[...state.tasks.values()].flatMap(({ spec }) => spec.stack ?? []),
    ...[...apiTokens.all(state).values()].flatMap(({ stacks = [] }) => stacks),
  ];
  return known
    .filter((stack) => name.toLowerCase().startsWith(stack + separator))
    .sort((a, b) => b.length - a.length)[0];
}

/** Data is kept by task name, so whoever may use a name gets the data that an earlier task has left under it. */
export function taskNameProblem(scope: Scope, stack: string, name: string): string | undefined {
  const { state, lookups } = scope;
  if (taskNamed(state, name)?.spec.stack === stack) return undefined;
  // DNS ignores case.
  if (specsOf(scope).some((spec) => spec.stack !== stack && spec.name.toLowerCase() === name.toLowerCase()))
    return `${name} is a task outside the stack`;
  const owners = [...lookups.stacks(state)].filter(([, { dataOwners }]) => dataOwners.includes(name));
  if (owners.length === 1 && owners[0]?.[0] === stack) return undefined;
  if (owners.length > 0 || dataSetsOf(state, name).length > 0)
    return `${name} has data that is not recorded as the stack's`;
  if (!name.startsWith(`${stack}-`)) return `${name} does not start with ${stack}-`;
  return stackOfName(scope, name, '-') === stack ? undefined : `${name} is reserved for another stack`;
}

/** Throws if a task, revision, job or any other record outside `stacks` refers to the tag. */
export function expectUnsharedTag(scope: Scope, image: string, stacks: readonly string[]): void {
  // A test stack keeps the version that it has begun with.
  const specs = specsOf(scope).filter((spec) => !isInTestStack(spec) || spec.imagePins === undefined);
  const records = [...specs, ...[...scope.state.tables.values()].flatMap((table) => [...table.values()])];
  const others = records.filter((record) => !stacks.includes((record as Partial<TaskSpec> | null)?.stack ?? ''));
  if (imagesIn(others).includes(normalizeImage(image)))
    throw forbidden(`image: ${image} is also used by something that this token may not change`, 'choose another tag');
}
