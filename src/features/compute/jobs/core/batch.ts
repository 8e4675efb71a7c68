import type { ClusterView } from '#core/master/cluster-view.ts';
import type { Prepared } from '#core/scheduling/types.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { TaskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { JobRecord, JobSpec, SchedulerSettings } from '../model.ts';
import { takenName } from './attempts.ts';
import {
  type Assignment,
  type Bin,
  binsOf,
  binsWithoutJobs,
  pack,
  prepareTasks,
  reserve,
  tightestFirst,
} from './packing.ts';
import { byArrival, indexOf, settingsOf, specOf, unmetDependency } from './records.ts';
import { awaitedTurn } from './turns.ts';

// One batch: which queued jobs start now, and where.

const STARTS_PER_BATCH = 256;
/** Different demands that are tried in vain before a batch ends. */
const BACKFILL_DEPTH = 500;
/** How long the finding that a demand can never be met is reused. */
const IMPOSSIBLE_MS = 1000;

/** What the leader remembers between batches. Losing it only delays a reservation. */
export interface BatchMemory {
  head: { readonly name: string; readonly since: number } | undefined;
  /** Until when a queue is skipped. */
  readonly impossible: WeakMap<readonly JobRecord[], number>;
}

export interface BatchTime {
  readonly now: number;
  readonly wall: number;
  /** Jobs submitted after this log index wait for a later batch. */
  readonly horizon: number;
}

/** Jobs with the same demand. `job` is the next of them that may start. */
interface Cursor {
  readonly queue: readonly JobRecord[];
  readonly spec: JobSpec;
  readonly cpus: number;
  readonly memoryBytes: number;
  position: number;
  job: JobRecord;
}

export const isNodePinned = ({ tasks }: JobSpec): boolean =>
  tasks.every(({ spec }) => spec.constraints.some((one) => /^node\.(name|hostname|id)==/.test(one)));

function advance(state: ClusterState, cursor: Cursor, { wall, horizon }: BatchTime): boolean {
  for (;;) {
    const job = cursor.queue[++cursor.position];
    if (job === undefined || job.index > horizon) return false;
    cursor.job = job;
    if (job.notBefore <= wall && takenName(state, job) === undefined) return true;
  }
}

function openCursors(state: ClusterState, memory: BatchMemory, time: BatchTime): Cursor[] {
  const needsPin = settingsOf(state).strategy === 'node-pinned';
  return [...indexOf(state).queues.values()].flatMap((queue) => {
    const job = queue[0] as JobRecord;
    const spec = specOf(state, job);
    if (
      (memory.impossible.get(queue) ?? 0) > time.now ||
      unmetDependency(state, spec) ||
      awaitedTurn(state, spec) ||
      (needsPin && !isNodePinned(spec))
    )
      return [];
    const total = (field: 'cpus' | 'memoryBytes'): number =>
      spec.tasks.reduce((sum, task) => sum + task.spec[field], 0);
    const cursor = { queue, spec, job, position: -1, cpus: total('cpus'), memoryBytes: total('memoryBytes') };
    return advance(state, cursor, time) ? [cursor] : [];
  });
}

/** Whose turn it is. All jobs age at the same rate, so a point of priority equals a head start of `ageingMs`. */
const byTurn =
  ({ strategy, ageingMs }: SchedulerSettings) =>
  (a: Cursor, b: Cursor): number =>
    (strategy === 'priority' && a.spec.priority !== b.spec.priority
      ? a.job.submittedAt - b.job.submittedAt - (a.spec.priority - b.spec.priority) * ageingMs
      : 0) || byArrival(a.job, b.job);

const bySize = (a: Cursor, b: Cursor): number =>
  b.cpus - a.cpus || b.memoryBytes - a.memoryBytes || byArrival(a.job, b.job);

/** Keeps capacity for `tasks` on the emptiest machines that could hold them once jobs have ended. */
function reserveCapacity(tasks: readonly Prepared[], bins: readonly Bin[], withoutJobs: readonly Bin[]): void {
  const actual = new Map(withoutJobs.map((bin, i) => [bin, bins[i] as Bin]));
  const emptiestFirst = withoutJobs.toSorted((a, b) => tightestFirst(actual.get(b) as Bin, actual.get(a) as Bin));
  for (const reservation of pack(tasks, emptiestFirst, 'first') ?? []) {
    reserve(reservation);
    reserve({
      task: reservation.task,
      bin: actual.get(reservation.bin) as Bin,
      cpuset: reservation.task.spec.cpuset ?? [],
    });
  }
}

/** Services that wait for a machine come before every job. */
function reserveForServices({ state, isAlive }: ClusterView, bins: readonly Bin[], withoutJobs: readonly Bin[]): void {
  const stranded = [...state.assignments]
    .flatMap(([node, slots]) => (isAlive(node) ? [] : [...slots.values()]))
    .filter(({ taskId }) => state.tasks.get(taskId)?.spec.onNodeLoss !== 'wait');
  for (const { taskId } of [...state.pendingSlots.values(), ...state.closedSlots.values(), ...stranded].slice(
    0,
    BACKFILL_DEPTH,
  )) {
    const task = state.tasks.get(taskId);
    if (task) reserveCapacity(prepareTasks([task]), bins, withoutJobs);
  }
}

export interface Start {
  readonly job: JobRecord;
  readonly assignments: readonly Assignment[];
}

/** `ending`: tasks that will be gone when the starts are applied. */
export function planBatch(
  view: ClusterView,
  memory: BatchMemory,
  time: BatchTime,
  ending?: ReadonlySet<TaskId>,
): Start[] {
  const { state } = view;
  const settings = settingsOf(state);
  const cursors = openCursors(state, memory, time).sort(byTurn(settings));
  if (cursors.length === 0) return [];
  const [bins, withoutJobs] = [binsOf(view, (id) => !ending?.has(id)), binsWithoutJobs(view)];
  reserveForServices(view, bins, withoutJobs);
  const tasksOf = ({ spec, job }: Cursor): Prepared[] => prepareTasks(spec.tasks, job.avoid);
  const isPossible = (cursor: Cursor): boolean => {
    if (pack(tasksOf(cursor), withoutJobs, 'best')) return true;
    memory.impossible.set(cursor.queue, time.now + IMPOSSIBLE_MS);
    return false;
  };
  const head = cursors.find(isPossible)?.job;
  if (head === undefined) return [];
  if (memory.head?.name !== head.name) memory.head = { name: head.name, since: time.now };
  const overdue = time.now - memory.head.since >= settings.reserveAfterMs ? head : undefined;
  const decreasing = settings.strategy.endsWith('decreasing');
  const byStrategy = decreasing ? bySize : byTurn(settings);
  const order = (a: Cursor, b: Cursor): number =>
    Number(b.job === overdue) - Number(a.job === overdue) || byStrategy(a, b);
  cursors.sort(order);

  const starts: Start[] = [];
  let tasksRemaining = LIMITS.tasks - state.tasks.size;
  let misses = 0;
  const planned: JobSpec[] = [];
  while (starts.length < STARTS_PER_BATCH && misses < BACKFILL_DEPTH) {
    const cursor = cursors.shift();
    if (cursor === undefined || cursor.spec.tasks.length > tasksRemaining) break;
    if (awaitedTurn(state, cursor.spec, planned)) continue;
    const assignments = pack(
      tasksOf(cursor),
      bins,
      settings.strategy.startsWith('first') ? 'first' : 'best',
      decreasing,
    );
    if (assignments === undefined) {
      if (cursor.job === overdue) reserveCapacity(tasksOf(cursor), bins, binsWithoutJobs(view));
      else if (isPossible(cursor)) misses++;
      continue;
    }
    for (const assignment of assignments) reserve(assignment);
    starts.push({ job: cursor.job, assignments });
    planned.push(cursor.spec);
    tasksRemaining -= assignments.length;
    if (!advance(state, cursor, time)) continue;
    const next = cursors.findIndex((other) => order(cursor, other) < 0);
    cursors.splice(next < 0 ? cursors.length : next, 0, cursor);
  }
  return starts;
}
