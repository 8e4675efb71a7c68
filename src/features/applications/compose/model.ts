import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import { Closed, Str, Whole } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { NAME_PATTERN, TaskSpec } from '#model/task-spec.ts';

export const STACK_LIMITS = {
  stacks: 1000,
  services: 200,
  /** Parts of large deployments that wait for their final command, in the whole cluster. */
  stagedParts: 400,
  stagedMs: 10 * 60_000,
  /** Task names remembered for `down -v`. */
  dataOwners: 1000,
  /** Volumes whose present holder is remembered. */
  movedVolumes: 256,
  /** Revisions that are kept with their files, besides those that the stack's history names. */
  revisions: 10,
} as const;

export const StackName = Type.String({ pattern: NAME_PATTERN });
export const DeploymentId = Type.String({ pattern: '^[A-Za-z0-9_.-]{1,128}$' });
export const StackSpecs = Type.Array(TaskSpec, { maxItems: STACK_LIMITS.services });
export const StackSource = Str(1024);

export const FilesId = Type.String({ pattern: '^[0-9a-f]{32}$' });
export const FilesRef = Closed({ id: FilesId, parts: Whole(1, 64) });
export type FilesRef = Static<typeof FilesRef>;
export const AUTHORED = { by: Str(128), origin: Type.Enum(['cli', 'page', 'api']), files: Type.Optional(FilesRef) };

/** This is a field of `stack.deploy`. The stack must have the revision `basis`, or must not exist if that is null. */
export const RevisionStep = Closed({
  ...AUTHORED,
  basis: Type.Optional(Type.Union([Whole(), Type.Null()])),
  isPartial: Type.Optional(Type.Literal(true)),
});
export type RevisionStep = Static<typeof RevisionStep>;

const StackRecord = Closed({
  name: StackName,
  /** Counts deployments. */
  revision: Whole(1),
  /** The last one, so that a repeated command does nothing. */
  deployment: DeploymentId,
  updatedAt: Whole(),
  /** The tasks of the last deployment, if they were to start without their other dependencies, and its log index. */
  noDeps: Type.Optional(Closed({ index: Whole(), tasks: Type.Array(StackName, { maxItems: STACK_LIMITS.services }) })),
  /** Where it came from, for people: usually the paths of its Compose files. */
  source: StackSource,
  /** Its removed tasks whose data is kept. The record outlives `down` for as long as there are any. */
  dataOwners: Type.Array(StackName, { maxItems: STACK_LIMITS.dataOwners }),
  /** By volume: the task that a deployment last moved it to. Other tasks' backups may have outdated copies. */
  volumeHolders: Type.Optional(Type.Record(StackName, StackName, { maxProperties: STACK_LIMITS.movedVolumes })),
  /** The log index at which the data of one of those holders was last deleted. */
  holderDeletedAt: Type.Optional(Whole()),
  /** Its first deployment could already enforce fixed addresses and internal networks. */
  enforcesNetworks: Type.Optional(Type.Literal(true)),
});
export type StackRecord = Static<typeof StackRecord>;

export const stacks = defineRecord({
  prefix: 'stack',
  schema: StackRecord,
  exportedSince: 8,
  restorable: true,
});

/** By `DEPLOYMENT.PART`. */
export const stagedParts = defineRecord({
  prefix: 'stack-part',
  schema: Closed({ at: Whole(), specs: StackSpecs }),
});

/** Sorted by name. A task's `stack` field alone makes it a member. */
export const stackTasks = (state: Pick<ClusterState, 'tasks'>, stack: string): TaskRecord[] =>
  [...state.tasks.values()]
    .filter((task) => task.spec.stack === stack)
    .sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1));

/** A renamed stack's folder may still have the former name, under which it would start a second time, without data. */
export function expectNotRenamed(name: string, renamedTo: string | undefined): void {
  if (renamedTo === undefined) return;
  throw new TaskOrgError('refused', `stack ${name} is now called ${renamedTo}`, {
    hint: `set name: ${renamedTo} in the Compose file, or use -p ${renamedTo}; to free the name for another stack: task-org compose -p ${name} down -v`,
  });
}

export const dataOwnersOf = (state: ClusterState, stack: string): readonly string[] =>
  stacks.get(state, stack)?.dataOwners ?? [];

/**
 * Whether the data under a task's name is the stack's. The name alone cannot tell: `shop-db-main` may be of `shop` or of `shop-db`.
 * If no record says, as after `task-org rm` or an import, the `volumes` in the data decide. Without them it may be of either.
 */
export function isStackData(state: ClusterState, stack: string, task: string, volumes?: readonly string[]): boolean {
  // Long names are cut.
  if (!task.startsWith(`${stack}-`.slice(0, 48))) return false;
  const live = taskNamed(state, task);
  if (live !== undefined) return live.spec.stack === stack;
  const recorded = stacksWithData(state, task);
  if (recorded.length > 0 || volumes === undefined) return recorded.length === 0 || recorded.includes(stack);
  // Compose calls a named volume `STACK_NAME`, and a relative bind `STACK-PATH-HASH`.
  const named = volumes.filter((volume) => !/-[0-9a-f]{8}$/.test(volume));
  const isStack = (name: string): boolean =>
    name === stack || stacks.get(state, name) !== undefined || named.some((volume) => volume.startsWith(`${name}_`));
  const prefixes = [...task.matchAll(/-/g)].map(({ index }) => task.slice(0, index));
  const candidates = [stack, ...prefixes].filter(isStack).sort((a, b) => b.length - a.length);
  const creators = volumes.flatMap(
    (volume) => candidates.find((name) => volume.startsWith(`${name}_`) || volume.startsWith(`${name}-`)) ?? [],
  );
  return creators.length > 0 ? creators.includes(stack) : candidates[0] === stack;
}

/** The stacks that keep data of a removed task with this name. */
export const stacksWithData = (state: ClusterState, task: string): string[] =>
  [...stacks.all(state).values()].flatMap(({ name, dataOwners }) => (dataOwners.includes(task) ? name : []));

/** The volumes that have moved within the stack that has or had this task, with their present holders. */
export const movedVolumes = (state: ClusterState, task: string): [volume: string, holder: string][] =>
  [...stacks.all(state).values()].flatMap(({ name, volumeHolders }) =>
    volumeHolders && isStackData(state, name, task) ? Object.entries(volumeHolders) : [],
  );

export const StackNetwork = Type.Object({
  exists: Type.Boolean(),
  internal: Type.Boolean({ description: 'its tasks have it as an internal network' }),
  lan: Type.Boolean({ description: 'a task has it as a macvlan or ipvlan network' }),
  icc: Type.Optional(Type.Literal(false, { description: 'its members do not reach each other' })),
  masquerade: Type.Optional(Type.Literal(false, { description: 'it gives no way out' })),
  obstacle: Type.Optional(
    Type.Enum(['deployed', 'no-service-network', 'strategy'], {
      description: 'why up ignores its fixed addresses and refuses internal; deployed: the stack runs without them',
    }),
  ),
});
export type StackNetwork = Static<typeof StackNetwork>;
