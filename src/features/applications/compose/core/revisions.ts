import { type Static, Type } from 'typebox';
import { definitionVersion } from '#core/state/definition-version.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import { addStackEvent, deleteStackEvents, type EventDraft, eventsOf } from '#core/state/stack-events.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { ImagePins } from '#model/image-pin.ts';
import { Bytes, Closed, Str, Whole } from '#model/record-schemas.ts';
import {
  AUTHORED,
  FilesId,
  FilesRef,
  type RevisionStep,
  STACK_LIMITS,
  StackName,
  stacks,
  stackTasks,
} from '../model.ts';

// Stores a stack's last revisions with their encrypted files. Staged parts take effect once a revision names them.

const REVISIONS_VERSION = 11;
const RENEWED_PINS_VERSION = 15;
/** The cluster keeps the files of this many stacks that are down and have no data. */
const REMOVED_STACKS_KEPT = 50;
/** A revision keeps at most this many image pins, so that its record fits in a command. */
const MAX_PINS = 48;

export const RevisionRecord = Closed({
  ...AUTHORED,
  stack: StackName,
  revision: Whole(1),
  at: Whole(),
  /** The `definitionVersion` that these files produced. It is absent if only some of their services were deployed. */
  definition: Type.Optional(Str(32)),
  /** The images are recorded when the revision is replaced, because they may be unpinned when it is deployed. */
  pins: Type.Optional(Type.Array(Closed({ task: StackName, tag: Str(1024), pins: ImagePins }))),
});
export type RevisionRecord = Static<typeof RevisionRecord>;

const STORED = { exportedSince: REVISIONS_VERSION, restorable: true };
/** The key is `STACK.REVISION`. */
export const revisions = defineRecord({ prefix: 'stack-revision', schema: RevisionRecord, ...STORED });
/** The key is `ID.PART`. */
export const fileParts = defineRecord({
  prefix: 'stack-files',
  schema: Closed({ at: Whole(), data: Bytes }),
  ...STORED,
});

/** By stack: the files of a deployment that has been accepted and will be applied later. Their parts do not expire. */
export const reservedFiles = defineRecord({ prefix: 'stack-files-reserved', schema: FilesRef });

const keyOf = ({ stack, revision }: RevisionRecord): string => `${stack}.${revision}`;
export const partKeys = (files: FilesRef | undefined): string[] =>
  Array.from({ length: files?.parts ?? 0 }, (_, part) => `${files?.id}.${part}`);

/** Returns the stack's revisions, newest first. */
export const revisionsOf = (state: ClusterState, name: string): RevisionRecord[] =>
  [...revisions.all(state).values()].filter(({ stack }) => stack === name).sort((a, b) => b.revision - a.revision);

/** Returns 0 for an unknown stack. */
export const presentRevision = (state: ClusterState, name: string): number =>
  Math.max(stacks.get(state, name)?.revision ?? 0, revisionsOf(state, name)[0]?.revision ?? 0);

export function revisionRefusal(
  state: ClusterState,
  name: string,
  { basis, files }: Pick<RevisionStep, 'basis' | 'files'> = {},
): Refusal | undefined {
  if (basis === null && stackTasks(state, name).length > 0)
    return refused('stale', 'it exists already; edit that stack, or choose another name');
  if (typeof basis === 'number' && basis !== presentRevision(state, name))
    return refused('stale', 'it was deployed again after this edit began; load its present files and edit again');
  if (partKeys(files).some((key) => fileParts.get(state, key) === undefined))
    return refused('stale', 'a part of its files was lost; deploy again');
  return undefined;
}

/** Deletes the revisions, their parts, and parts that were staged too long ago. Returns the number that stay staged. */
function prune(change: Change, dropped: readonly RevisionRecord[]): number {
  for (const one of dropped) revisions.delete(change, keyOf(one));
  const named = [...revisions.all(change.state).values()].map(({ files }) => files);
  const used = new Set([...named, ...reservedFiles.all(change.state).values()].flatMap(partKeys));
  const released = dropped.flatMap(({ files }) => partKeys(files));
  for (const [key, { at }] of [...fileParts.all(change.state)])
    if (!used.has(key) && (released.includes(key) || Math.abs(change.at - at) > STACK_LIMITS.stagedMs))
      fileParts.delete(change, key);
  return fileParts.all(change.state).size - used.size;
}

export const stageFiles = defineCommand({
  name: 'stack.stage-files',
  schema: Closed({ id: FilesId, part: Whole(0, 63), data: Bytes }),
  apply: (change, { id, part, data }) => {
    if (prune(change, []) >= STACK_LIMITS.stagedParts)
      return refused('limit', 'too many deployments are under way; try again in ten minutes');
    fileParts.put(change, `${id}.${part}`, { at: change.at, data });
    return OK;
  },
});

/** Records the running images in the last revision. Call this before a deployment or removal changes the tasks. */
export function closeRevision(change: Change, name: string): void {
  const [last] = revisionsOf(change.state, name);
  if (last?.files === undefined) return;
  // Removing some services closes the revision too, and an update may have changed the others since.
  if (last.pins !== undefined && !logHasReached(change.state, RENEWED_PINS_VERSION)) return;
  const present = stackTasks(change.state, name).flatMap(({ spec: { name: task, image: tag, imagePins, oneOff } }) =>
    imagePins && !oneOff ? { task, tag, pins: imagePins } : [],
  );
  const removed = last.pins?.filter(({ task }) => !present.some((one) => one.task === task)) ?? [];
  let count = 0;
  const pins = [...present, ...removed].filter((one) => (count += one.pins.length) <= MAX_PINS);
  revisions.put(change, keyOf(last), { ...last, pins });
}

function add(change: Change, record: RevisionRecord): void {
  revisions.put(change, keyOf(record), record);
  const all = revisionsOf(change.state, record.stack);
  // The newest revision with files is kept, however many deployments without files follow it.
  const kept = all.find(({ files }) => files);
  const inHistory = eventsOf(change.state, record.stack).map(({ revision }) => revision);
  prune(
    change,
    all.slice(STACK_LIMITS.revisions).filter((one) => one !== kept && !inHistory.includes(one.revision)),
  );
}

/** Adds the stack's present state to its history. Call this before the tasks change. */
export const recordEvent = (change: Change, stack: string, about: Pick<EventDraft, 'kind' | 'note'>): void =>
  addStackEvent(change, stack, { ...about, revision: presentRevision(change.state, stack) });

/** Records a new revision. Call this after the tasks have changed. */
export function addRevision(change: Change, stack: string, revision: number, step: RevisionStep): void {
  const { basis: _, isPartial, ...authored } = step;
  const definition = step.files && !isPartial && { definition: definitionVersion(stackTasks(change.state, stack)) };
  add(change, { ...authored, stack, revision, at: change.at, ...definition });
}

/** Runs when a stack is removed. Drops the revisions of the oldest removed stacks, and with `withData` this stack's. */
export function dropRevisions(change: Change, name: string, withData: boolean): void {
  const all = [...revisions.all(change.state).values()].sort((a, b) => b.at - a.at || (keyOf(a) < keyOf(b) ? -1 : 1));
  const removed = new Set(all.flatMap(({ stack }) => (stack === name || stacks.get(change.state, stack) ? [] : stack)));
  const of = (names: readonly string[]): RevisionRecord[] => all.filter(({ stack }) => names.includes(stack));
  const [oldest, own] = [[...removed].slice(REMOVED_STACKS_KEPT - 1), withData ? [name] : []];
  // Only this stack's files and history belong in its entry of the trash.
  for (const stack of oldest) deleteStackEvents({ ...change, trash: undefined }, stack);
  for (const stack of own) deleteStackEvents(change, stack);
  if (change.trash !== undefined) prune({ ...change, trash: undefined }, of(oldest));
  prune(change, of(change.trash === undefined ? [...oldest, ...own] : own));
}

/** `cluster restore` imports revisions oldest first. A revision is ignored if the cluster has a later one. */
export const importRevision = defineCommand({
  name: 'stack.import-revision',
  schema: RevisionRecord,
  apply: (change, record) => {
    const [last] = revisionsOf(change.state, record.stack);
    if (last !== undefined && (last.revision >= record.revision || last.at > record.at)) return OK;
    const refusal = revisionRefusal(change.state, record.stack, record);
    if (refusal === undefined) add(change, record);
    return refusal ?? OK;
  },
});
