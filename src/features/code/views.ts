import { peerName } from '../../core/state/peer-name.ts';
import type { ClusterState } from '../../core/state/types.ts';
import { parseDurationMs } from '../../model/human-units.ts';
import type { NodeId } from '../../model/ids.ts';
import { allRuns } from './core/commands.ts';
import { waitingReason } from './core/dispatch.ts';
import { isFinished, type Run } from './model.ts';
import { invalid, type RunPage, type RunView, type SearchQuery } from './schemas.ts';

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
    message: status === 'pending' ? waitingReason(state, run) : run.message,
    node: run.node && nameOf(run.node),
    finishedAt: isFinished(run) ? run.updatedAt : null,
    files: [run.input, run.output].flatMap(({ files, holders }) =>
      files.map(({ name, sizeBytes }) => ({ name, sizeBytes, nodes: holders.map(nameOf) })),
    ),
  };
}

function parseTime(field: string, text: string, now: number): number {
  const time = /^\d{4}-\d\d-\d\d/.test(text) ? Date.parse(text) : now - (parseDurationMs(text) ?? Number.NaN);
  if (Number.isNaN(time)) throw invalid(field, 'expected a time such as 2026-01-31T12:00:00Z, or an age such as 10m');
  return time;
}

export function searchRuns(state: ClusterState, query: SearchQuery, now: number): RunPage {
  const { id = '', user, status, order, limit = 50, page = 1 } = query;
  const since = query.since ? parseTime('since', query.since, now) : 0;
  const until = query.until ? parseTime('until', query.until, now) : Number.POSITIVE_INFINITY;
  const found = allRuns(state)
    .filter((run) => run.id.startsWith(id) && run.submittedAt >= since && run.submittedAt <= until)
    .filter((run) => (user === undefined || run.spec.user === user) && (status === undefined || run.status === status))
    .sort((a, b) => (order === 'oldest' ? a.sequence - b.sequence : b.sequence - a.sequence));
  const items = found.slice((page - 1) * limit, page * limit).map((run) => viewRun(state, run));
  return { items, total: found.length, page, pages: Math.ceil(found.length / limit) };
}
