import { peerName } from '#core/state/peer-name.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';
import { parseTime } from '#model/typed-time.ts';
import { activeRuns, allRuns, executors } from './core/commands.ts';
import { memoryOf, whyPending } from './core/dispatch.ts';
import { isAssigned, isFinished, type Run } from './model.ts';
import type { Executors, RunPage, RunView, SearchQuery } from './schemas.ts';

export function viewRun(state: ClusterState, run: Run): RunView {
  const { id, status, spec, attempt, submittedAt, compile, execute } = run;
  const nameOf = (node: NodeId): string => peerName(state, node);
  return {
    id,
    status,
    spec,
    attempt,
    submittedAt,
    compile,
    execute,
    ...(run.cases && { cases: run.cases }),
    ...(run.outputs && { outputs: run.outputs }),
    ...(status === 'pending' ? whyPending(state, run) : { message: run.message }),
    node: run.node && nameOf(run.node),
    finishedAt: isFinished(run) ? run.updatedAt : null,
    files: [run.input, run.output].flatMap(({ files, holders }) =>
      files.map(({ name, sizeBytes }) => ({ name, sizeBytes, nodes: holders.map(nameOf) })),
    ),
  };
}

export function viewExecutors(state: ClusterState, isAlive: (node: NodeId) => boolean): Executors {
  const active = [...activeRuns.all(state).values()];
  const items = [...state.peers.values()].flatMap(({ nodeId, name, availability }) => {
    const executor = executors.get(state, nodeId);
    if (!executor?.containers && !executor?.processes) return [];
    const runs = active.filter((run) => run.node === nodeId && isAssigned(run));
    return {
      ...executor,
      node: name,
      available: availability === 'active' && isAlive(nodeId),
      usedSlots: runs.length,
      usedMemoryBytes: runs.reduce((sum, run) => sum + memoryOf(run), 0),
      runs: runs.map((run) => run.id),
    };
  });
  items.sort((a, b) => a.node.localeCompare(b.node));
  return { items, waiting: active.filter((run) => !isAssigned(run)).length };
}

export async function searchRuns(state: ClusterState, query: SearchQuery, now: number): Promise<RunPage> {
  const { id = '', user, status, order, limit = 50, page = 1 } = query;
  const since = query.since ? (await parseTime('since', query.since, 'start', now)).atMs : 0;
  const until = query.until ? (await parseTime('until', query.until, 'start', now)).atMs : Number.POSITIVE_INFINITY;
  const found = allRuns(state)
    .filter((run) => run.id.startsWith(id) && run.submittedAt >= since && run.submittedAt <= until)
    .filter((run) => (user === undefined || run.spec.user === user) && (status === undefined || run.status === status))
    .sort((a, b) => (order === 'oldest' ? a.sequence - b.sequence : b.sequence - a.sequence));
  const items = found.slice((page - 1) * limit, page * limit).map((run) => viewRun(state, run));
  return { items, total: found.length, page, pages: Math.ceil(found.length / limit) };
}
