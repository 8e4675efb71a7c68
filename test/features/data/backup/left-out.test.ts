import { expect, it } from 'vitest';
import { problemsOf } from '#features/monitoring/status/text.ts';
import { dataSetOf } from '#model/backups.ts';
import { replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

function problemsAfter(findings: object) {
  const { state, taskView } = replicatedCluster();
  const compared = { at: 1, missing: 0, different: 0, unreadable: 0, examples: [], ...findings };
  Object.assign(state.dataSets.get(dataSetOf('db', 0)) ?? {}, { compared });
  const cluster = { quorum: { ok: true }, conflicts: [], unaccounted: [] };
  return problemsOf(cluster as never, [], { items: [taskView()] } as never, undefined).filter(({ problem }) =>
    problem.includes('leave out'),
  );
}

it('status names the directories that backups leave out, and no sockets', () => {
  expect(problemsAfter({ leftOut: 1, leftOutDirectories: ['volume/d/media (mount point)'] })).toMatchObject([
    { name: 'db', problem: 'its backups leave out /d/media (mount point)', isAdvice: true },
  ]);
  expect(problemsAfter({ leftOut: 1, leftOutExamples: ['volume/d/db.sock (socket)'] })).toEqual([]);
});
