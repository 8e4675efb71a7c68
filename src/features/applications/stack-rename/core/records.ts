import { adoptions } from '#core/state/adoptions.ts';
import { definitionVersion } from '#core/state/definition-version.ts';
import type { RecordTable } from '#core/state/descriptors.ts';
import { granteeId, ownGrants } from '#core/state/host-grants.ts';
import { hostPins } from '#core/state/host-pins.ts';
import { renamedStacks } from '#core/state/renamed-stacks.ts';
import { digestOf } from '#core/state/stable.ts';
import { deleteStackEvents, eventsOf, stackEventSpecs, stackEvents } from '#core/state/stack-events.ts';
import type { Change } from '#core/state/types.ts';
import { type DataSetId, dataSetOf, partsOfDataSet } from '#model/backups.ts';
import { isRecord } from '#model/schema-check.ts';
import { SECRET_KINDS } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { bindImports, fileParts, partKeys, revisions, revisionsOf } from '#features/applications/compose/core.ts';
import { type FilesRef, stacks, stackTasks } from '#features/applications/compose/model.ts';
import { keptHostnames } from '#features/applications/container-tools/core.ts';
import { fetchStates, links } from '#features/applications/git/model.ts';
import { SECRET_TABLES } from '#features/applications/secrets/model.ts';
import { checkSchedules, failureLogs, stackChecks } from '#features/applications/test-stacks/model.ts';
import { earlierSpecs, stackUpdates, updateSchedules } from '#features/applications/stack-updates/model.ts';
import { bindEdits, bindHomes, choiceRecords, liveRecords } from '#features/data/project-volumes/core.ts';
import { origins } from '#features/network/service-network/core.ts';

// Moves every record that is kept under a stack's name, or under that of its tasks or volumes. A new one belongs here.

export interface Renaming {
  readonly from: string;
  readonly to: string;
  /** Each map is by the former value. */
  readonly tasks: ReadonlyMap<string, string>;
  readonly roots: ReadonlyMap<string, string>;
  readonly volumes: ReadonlyMap<string, string>;
  readonly seeds: ReadonlyMap<string, string>;
  readonly secrets: ReadonlyMap<string, string>;
  /** By the digest of the former spec. */
  readonly specs: ReadonlyMap<string, TaskSpec>;
  readonly files: ReadonlyMap<string, FilesRef>;
}

/** Replaces whole strings at any depth. It suits ids that no other text equals. */
export function replaceIds<T>(value: T, ids: ReadonlyMap<string, string>): T {
  if (typeof value === 'string') return (ids.get(value) ?? value) as T;
  if (Array.isArray(value)) return value.map((one) => replaceIds(one, ids)) as T;
  if (!isRecord(value) || value instanceof Uint8Array) return value;
  return Object.fromEntries(Object.entries(value).map(([key, one]) => [key, replaceIds(one, ids)])) as T;
}

const taskIn = ({ tasks }: Renaming, name: string): string => tasks.get(name) ?? name;

export function setIn(renaming: Renaming, set: DataSetId): DataSetId {
  const { taskName, slot } = partsOfDataSet(set);
  return dataSetOf(renaming.seeds.get(taskName) ?? taskIn(renaming, taskName), slot);
}

const sorted = <T>(entries: Iterable<[string, T]>): [string, T][] => [...entries].sort(([a], [b]) => (a < b ? -1 : 1));

function move<T>(change: Change, table: RecordTable<T>, from: string, to: string, next = (value: T): T => value): void {
  const value = table.get(change.state, from);
  if (value === undefined || from === to) return;
  table.delete(change, from);
  table.put(change, to, next(value));
}

function moveRevisions(change: Change, renaming: Renaming, specs: readonly TaskSpec[]): void {
  const { from, to } = renaming;
  const present = definitionVersion(stackTasks(change.state, from));
  const byName = specs.toSorted((a, b) => (a.name < b.name ? -1 : 1));
  for (const former of revisionsOf(change.state, from)) {
    const { revision, files, pins, definition } = former;
    move(change, revisions, `${from}.${revision}`, `${to}.${revision}`, () => ({
      ...former,
      stack: to,
      ...(files && { files: renaming.files.get(files.id) as FilesRef }),
      ...(pins && { pins: pins.map((one) => ({ ...one, task: taskIn(renaming, one.task) })) }),
      ...(definition === present && { definition: definitionVersion(byName.map((spec) => ({ spec }))) }),
    }));
    for (const key of partKeys(files)) fileParts.delete(change, key);
  }
}

function moveEvents(change: Change, renaming: Renaming): void {
  const { from, to } = renaming;
  const events = eventsOf(change.state, from).map((event) => ({
    ...event,
    specs: event.specs.flatMap((former) => {
      const spec = renaming.specs.get(former);
      if (spec === undefined) return [];
      stackEventSpecs.put(change, `${to}:${digestOf(spec)}`, spec);
      return digestOf(spec);
    }),
    data: event.data.map(({ set, root }) => ({ set: setIn(renaming, set), root: replaceIds(root, renaming.roots) })),
  }));
  deleteStackEvents(change, from);
  if (events.length > 0) stackEvents.put(change, to, events);
}

/** The link keeps the name that git's files declare, so that the next scan gives their folder to the renamed stack. */
function moveLink(change: Change, { from, to }: Renaming): void {
  const link = links.get(change.state, from);
  if (link === undefined) return;
  const { sharedName = from, attempt: _attempt, earlierAttempt: _earlier, comparedRevision: _revision, ...rest } = link;
  move(change, links, from, to, () => ({ ...rest, ...(sharedName !== to && { sharedName }), stamp: change.index }));
  // A scan that is under way has the former name, and is refused.
  const fetched = fetchStates.get(change.state, link.repository);
  if (fetched) fetchStates.put(change, link.repository, { ...fetched, version: change.index, requested: change.index });
}

function moveStack(change: Change, renaming: Renaming): void {
  const { from, to, volumes } = renaming;
  move(change, stacks, from, to, ({ noDeps: _noDeps, volumeHolders, dataOwners, ...record }) => {
    const holders = sorted(Object.entries(volumeHolders ?? {})).map(([volume, task]) => [
      volumes.get(volume) ?? volume,
      taskIn(renaming, task),
    ]);
    return {
      ...record,
      name: to,
      dataOwners: dataOwners.map((name) => taskIn(renaming, name)),
      ...(volumeHolders && { volumeHolders: Object.fromEntries(holders) }),
    };
  });
  move(change, adoptions, from, to, (adoption) => {
    const { choices } = adoption;
    const holders = choices?.holders?.map((one) => ({ ...one, task: taskIn(renaming, one.task) }));
    return choices && holders ? { ...adoption, choices: { ...choices, holders } } : adoption;
  });
  for (const table of [bindImports, updateSchedules, checkSchedules, stackChecks, failureLogs])
    move<unknown>(change, table, from, to);
  // The versions that have failed are not tried again. The stack's history has the points before its updates.
  move(change, stackUpdates, from, to, ({ failed }) => ({ history: [], failed }));
  for (const [key] of sorted(earlierSpecs.all(change.state)))
    if (key.startsWith(`${from}:`)) earlierSpecs.delete(change, key);
  move(change, origins, `stack:${from}`, `stack:${to}`);
  move(change, ownGrants, granteeId({ kind: 'stack', name: from }), granteeId({ kind: 'stack', name: to }), (grants) =>
    grants.realSocket ? { ...grants, realSocket: grants.realSocket.map((name) => taskIn(renaming, name)) } : grants,
  );
}

/** Remembers the former name, also for the names that the stack had before that. */
function recordFormerName(change: Change, { from, to, volumes }: Renaming): void {
  for (const [name, earlier] of sorted(renamedStacks.all(change.state)))
    if (earlier.to === from) renamedStacks.put(change, name, { to, volumes: replaceIds(earlier.volumes, volumes) });
  renamedStacks.delete(change, to);
  renamedStacks.put(change, from, { to, volumes: Object.fromEntries(sorted(volumes)) });
}

/** Call this before the tasks change. `specs` are the new ones. */
export function moveRecords(change: Change, renaming: Renaming, specs: readonly TaskSpec[]): void {
  const { state } = change;
  const { from, to, seeds } = renaming;
  moveRevisions(change, renaming, specs);
  moveEvents(change, renaming);
  moveLink(change, renaming);
  moveStack(change, renaming);
  recordFormerName(change, renaming);
  for (const [set] of sorted(hostPins.all(state)))
    move(change, hostPins, set, setIn(renaming, set as DataSetId), (pin) => ({
      ...pin,
      task: taskIn(renaming, pin.task),
      ...(pin.stack === from && { stack: to }),
    }));
  for (const [set] of sorted(keptHostnames.all(state)))
    move(change, keptHostnames, set, setIn(renaming, set as DataSetId));
  const withSeeds = (value: unknown): unknown => replaceIds(value, seeds);
  for (const [former, volume] of sorted(renaming.volumes))
    for (const table of [choiceRecords, liveRecords, bindHomes])
      move<unknown>(change, table, former, volume, withSeeds);
  for (const [former, seed] of sorted(seeds)) move<unknown>(change, bindEdits, former, seed, withSeeds);
  // The others are stored again under their new names.
  for (const kind of SECRET_KINDS)
    for (const [name, secret] of sorted(SECRET_TABLES[kind].all(state)))
      if (secret.stack === from && !renaming.secrets.has(`${kind}/${name}`))
        SECRET_TABLES[kind].put(change, name, { ...secret, stack: to });
}
