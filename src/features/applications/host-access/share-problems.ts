import type { NodeId } from '#model/ids.ts';
import type { CheckResult } from '#model/machine-faults.ts';
import type { TaskRecord } from '#model/records.ts';
import { needsShare, type ShareReport, sharedMounts, shareName, shareProblem } from '#model/shares.ts';
import type { Bind } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { ViewHook } from '#services/api/feature-views.ts';
import type { FeatureContext } from '#features/context.ts';

// What is wrong with the shares of a task's machines, for listings, `why` and the machine's faults.

/** The name under which a problem is reported if only the task's own containers have that problem. */
export const taskReportName = ({ name }: TaskSpec): string => `task ${name}`;

/** `reports` name a bind by its source, and a share that the peer mounts by the share's name. */
export function shareProblems(spec: TaskSpec, reports: readonly ShareReport[] = []): string[] {
  const { binds = [], shares = [] } = spec;
  const reportOf = (name: string) => reports.find(({ path }) => path === name);
  const problemOf = (bind: Bind): string | undefined => {
    const report = reportOf(bind.source);
    return report && needsShare(bind) ? shareProblem(bind, report) : report?.problem;
  };
  const named = [...shares.map(shareName), taskReportName(spec)].map((name) => reportOf(name)?.problem);
  return [...binds.map(problemOf), ...named].flatMap((problem) => problem ?? []);
}

/** The fault moves no task, because a task that hangs on a share cannot be stopped, and the share probably hangs everywhere. */
export function shareFault(assigned: readonly TaskSpec[], reports: readonly ShareReport[] | undefined): CheckResult {
  const problems = new Set(assigned.flatMap((spec) => (isInTestStack(spec) ? [] : shareProblems(spec, reports))));
  if (problems.size === 0) return 'healthy';
  const remedy = 'check its server and this mount; tasks that use it start again by themselves';
  return { affects: [], cause: [...problems].sort().join('; '), remedy };
}

export function shareViews({ peer }: FeatureContext['driver']): ViewHook {
  function problemsOf({ spec, slots }: TaskRecord): string[] {
    const isThere = (id: NodeId): boolean => id === peer.self || peer.members().get(id)?.status === 'alive';
    const nodes = new Set(slots.flatMap(({ state }) => (state.kind === 'assigned' ? state.node : [])));
    return [...nodes].filter(isThere).flatMap((id) => {
      const facts = peer.facts().get(id);
      return shareProblems(spec, facts?.resources.hostAccess?.shares).map((problem) => `${facts?.name}: ${problem}`);
    });
  }
  function fieldsOf(task: TaskRecord) {
    if (task.spec.binds === undefined && task.spec.shares === undefined) return {};
    const [shares, shareProblems] = [sharedMounts(task.spec), problemsOf(task)];
    return { ...(shares.length > 0 && { shares }), ...(shareProblems.length > 0 && { shareProblems }) };
  }
  return { taskFields: () => fieldsOf, whyFields: fieldsOf };
}
