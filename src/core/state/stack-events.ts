import { type Static, Type } from 'typebox';
import { type ChunkId, completedAt, type DataSetId, dataSetOf, newestBackup } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { replacesImage } from '#model/image-pin.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema, Str, Whole } from '#model/record-schemas.ts';
import { isOffsiteOnly, TaskSpec } from '#model/task-spec.ts';
import { defineRecord } from './descriptors.ts';
import { digestOf, sameValue } from './stable.ts';
import type { Change, ClusterState } from './types.ts';
import { ownSpec, volumeHolds } from './volume-holds.ts';

// Records what a stack was just before each change of its definition: its specs, and the newest backups of its data.
// features/applications/stack-history/README.md explains how the points of its history follow from that.

export const STACK_EVENTS_VERSION = 15;
export const STACK_EVENT_LIMITS = {
  /** The latest events, which keep their backups. */
  recent: 30,
  /** Older ones stay for as long as a backup is from their time. */
  all: 100,
  noteLength: 200,
} as const;

const StackEvent = Closed({
  index: Whole(),
  at: Whole(),
  /** When the stack got these specs. It is absent in the first event of a stack that an earlier release deployed. */
  since: Type.Optional(Whole()),
  kind: Type.Enum(['deployment', 'commit', 'update', 'rollback', 'restore', 'deletion']),
  /** For people: the commit, or the time that a restore went back to. */
  note: Type.Optional(Str(STACK_EVENT_LIMITS.noteLength)),
  /** That of the stack's stored files. It is absent if the event leaves them alone. */
  revision: Type.Optional(Whole()),
  /** Digests. The list is empty if the stack was down. */
  specs: Type.Array(Str(32)),
  data: Type.Array(Closed({ set: DataSetIdSchema, root: ChunkIdSchema })),
  /** The stack was stopped for this, but `data` may lack its last writes. */
  lacksWrites: Type.Optional(Type.Literal(true)),
});
export type StackEvent = Static<typeof StackEvent>;

/** By stack, oldest first. */
export const stackEvents = defineRecord({ prefix: 'stack-events', schema: Type.Array(StackEvent), restorable: true });
/** The key is `STACK:DIGEST`. */
export const stackEventSpecs = defineRecord({ prefix: 'stack-event-spec', schema: TaskSpec, restorable: true });

export const eventsOf = (state: ClusterState, stack: string): readonly StackEvent[] =>
  stackEvents.get(state, stack) ?? [];

export const specsOfEvent = (state: ClusterState, stack: string, { specs }: StackEvent): TaskSpec[] =>
  specs.flatMap((digest) => stackEventSpecs.get(state, `${stack}:${digest}`) ?? []);

/** The specs that the owner gave the stack, sorted by name. One-off tasks are no part of it. */
export const presentSpecs = (state: ClusterState, stack: string): TaskSpec[] =>
  [...state.tasks.values()]
    .filter((task) => task.spec.stack === stack)
    .filter((task) => !task.spec.volumesOnly || volumeHolds.get(state, task.id)?.before !== undefined)
    .map((task) => ownSpec(state, task))
    .filter((spec) => !spec.oneOff)
    .sort((a, b) => (a.name < b.name ? -1 : 1));

/** The data sets that have backups in the cluster. */
export const dataSetsOfSpecs = (specs: readonly TaskSpec[]): DataSetId[] =>
  specs
    .filter((spec) => spec.backup !== undefined && !isOffsiteOnly(spec))
    .flatMap(({ name, replicas }) => Array.from({ length: replicas }, (_, slot) => dataSetOf(name, slot)));

export const newestData = (state: ClusterState, sets: readonly DataSetId[]): StackEvent['data'] =>
  sets.flatMap((set) => {
    const newest = newestBackup(state.dataSets.get(set));
    return newest === undefined ? [] : { set, root: newest.root };
  });

/** Names a point of a stack's history. `key` is the log index of an event or an instant, or the id of a backup. A rename keeps an index. */
export const pointId = (key: number | string): string => `p${digestOf(key).slice(0, 7)}`;

export interface EventDraft extends Pick<StackEvent, 'kind' | 'note' | 'revision' | 'lacksWrites'> {
  /** By default the present ones. */
  readonly specs?: readonly TaskSpec[];
  readonly data?: StackEvent['data'];
}

/** Call this before the change, once it cannot be refused any more. Only the first call of a log entry counts. */
export function addStackEvent(change: Change, stack: string, draft: EventDraft): void {
  const { state, index } = change;
  const earlier = eventsOf(state, stack);
  const last = earlier.at(-1);
  if (!logHasReached(state, STACK_EVENTS_VERSION) || last?.index === index) return;
  const { specs = presentSpecs(state, stack), data = newestData(state, dataSetsOfSpecs(specs)), ...about } = draft;
  const digests = specs.map((spec) => {
    const digest = digestOf(spec);
    if (stackEventSpecs.get(state, `${stack}:${digest}`) === undefined)
      stackEventSpecs.put(change, `${stack}:${digest}`, spec);
    return digest;
  });
  // Each entry has the time of the machine that proposed it.
  const at = Math.max(change.at, last?.at ?? 0);
  const all = [...earlier, { ...about, index, at, ...(last && { since: last.at }), specs: digests, data }];
  const isNeeded = (event: StackEvent, i: number): boolean =>
    i >= all.length - STACK_EVENT_LIMITS.recent || hasBackupOfItsTime(state, event);
  // What has expired does not belong in an open entry of the trash.
  putEvents({ ...change, trash: undefined }, stack, all.filter(isNeeded).slice(-STACK_EVENT_LIMITS.all));
}

const hasBackupOfItsTime = (state: ClusterState, { data, since = 0, at }: StackEvent): boolean =>
  data.some(({ set }) => state.dataSets.get(set)?.backups.some((one) => one.at > since && completedAt(one) <= at));

function putEvents(change: Change, stack: string, events: StackEvent[]): void {
  const used = new Set(events.flatMap(({ specs }) => specs));
  for (const digest of new Set(eventsOf(change.state, stack).flatMap(({ specs }) => specs)))
    if (!used.has(digest)) stackEventSpecs.delete(change, `${stack}:${digest}`);
  if (events.length > 0) stackEvents.put(change, stack, events);
  else stackEvents.delete(change, stack);
}

export const deleteStackEvents = (change: Change, stack: string): void => putEvents(change, stack, []);

/** For a command that changes or removes one task. `next` is undefined for a removal. Scaling and one-off runs are no events. */
export function addTaskEvent(change: Change, present: TaskSpec, next: TaskSpec | undefined): void {
  const { stack } = present;
  // A command on several tasks has added its own event.
  if (change.isChecked || stack === undefined || stackEvents.get(change.state, stack) === undefined) return;
  if (present.oneOff || present.volumesOnly || next?.volumesOnly) return;
  const settingsOf = (spec: TaskSpec): object => ({ ...spec, replicas: 0, imagePins: undefined });
  if (next === undefined || replacesImage(present, next) || !sameValue(settingsOf(present), settingsOf(next)))
    addStackEvent(change, stack, { kind: 'deployment' });
}

/** The backups of this stack that do not expire, because they belong to a recent event. */
export const backupsOfEvents = (state: ClusterState, stack: string | undefined): ChunkId[] =>
  (stack === undefined ? [] : eventsOf(state, stack))
    .filter(({ specs }) => specs.length > 0)
    .slice(-STACK_EVENT_LIMITS.recent)
    .flatMap(({ data }) => data.map(({ root }) => root));
