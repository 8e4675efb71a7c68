import { peerName } from '#core/state/peer-name.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { RunningTestStack, StackCheckView } from '#model/test-stack-views.ts';
import type { ViewHook } from '#services/api/feature-views.ts';
import { checkSchedules, lastCheck, stackChecks, testStacks } from './model.ts';

// The test stacks and checks as `status`, the page, the alerts and the metrics show them.

/** One scheduled check that could not be tried may be bad luck. This many in a row are a problem. */
const MAX_NOT_TRIED = 2;

function checkProblems(state: ClusterState, stack: string): StackCheckView['problems'] {
  const results = stackChecks.get(state, stack)?.results.filter(({ isChosen }) => !isChosen) ?? [];
  // A check that could not be tried does not clear an earlier failure.
  const index = results.findLastIndex(({ outcome }) => outcome !== 'not-tried');
  const [judged, notTried] = [results[index], results.slice(index + 1).filter(({ isScheduled }) => isScheduled)];
  const problems: StackCheckView['problems'] = [];
  if (judged?.outcome === 'failed') {
    const what = judged.fault ? 'it failed the check of' : `${judged.service ?? 'it'} did not start from`;
    problems.push({
      kind: 'failed',
      problem: `${what} its ${judged.isOffsite ? 'off-site ' : ''}backups: ${judged.reason}`,
      next: `task-org try ${stack} --logs`,
    });
  }
  if (notTried.length >= MAX_NOT_TRIED && checkSchedules.get(state, stack) !== undefined)
    problems.push({
      kind: 'not-tried',
      problem: `its scheduled checks could not be tried: ${notTried.at(-1)?.reason}`,
      next: `task-org try ${stack} --status`,
    });
  return problems;
}

function viewChecks(state: ClusterState): StackCheckView[] {
  const names = new Set([...stackChecks.all(state).keys(), ...checkSchedules.all(state).keys()]);
  return [...names].sort().flatMap((stack) => {
    const [last, schedule] = [lastCheck(state, stack), checkSchedules.get(state, stack)];
    const passed = stackChecks.get(state, stack)?.passed;
    if ((last ?? passed ?? schedule) === undefined) return [];
    return {
      stack,
      ...(passed && { passedAt: passed.at }),
      ...(last && { last }),
      ...(schedule?.nextAt && { nextAt: schedule.nextAt }),
      problems: checkProblems(state, stack),
    };
  });
}

const viewTestStacks = (state: ClusterState): RunningTestStack[] =>
  [...testStacks.all(state).values()]
    .map(({ name, stack, purpose, node, expiresAt }) => ({
      name,
      stack,
      purpose,
      node: peerName(state, node),
      expiresAt,
    }))
    .sort((a, b) => a.expiresAt - b.expiresAt);

const has = ({ problems }: StackCheckView, kind: string): number => Number(problems.some((one) => one.kind === kind));

const READINGS: readonly (readonly [name: string, help: string, read: (check: StackCheckView) => number])[] = [
  ['last_success_timestamp_seconds', 'when it last started from its backups', ({ passedAt = 0 }) => passedAt / 1000],
  ['failed', '1 from a failed check until one passes', (check) => has(check, 'failed')],
  ['not_tried', '1 while scheduled checks repeatedly could not be tried', (check) => has(check, 'not-tried')],
];

async function metricsOf(checks: readonly StackCheckView[]): Promise<string> {
  if (checks.length === 0) return '';
  const { Gauge, Registry } = (await import('prom-client')).default;
  const registry = new Registry();
  for (const [name, help, read] of READINGS) {
    const gauge = new Gauge({
      name: `taskorg_stack_check_${name}`,
      help,
      labelNames: ['stack'],
      registers: [registry],
    });
    for (const check of checks) gauge.set({ stack: check.stack }, read(check));
  }
  return await registry.metrics();
}

export const testStackViews = (state: () => ClusterState): ViewHook => ({
  problemFields: () => {
    const [running, checks] = [viewTestStacks(state()), viewChecks(state())];
    return { ...(running.length > 0 && { stackCopies: running }), ...(checks.length > 0 && { stackChecks: checks }) };
  },
  metrics: () => metricsOf(viewChecks(state())),
});
