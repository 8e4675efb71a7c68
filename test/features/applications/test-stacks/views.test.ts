import { readFileSync } from 'node:fs';
import { expect, it } from 'vitest';
import { testStackLines, statusOf } from '#cli/commands/status.ts';
import { type CheckResult, checkSchedules, stackChecks } from '#features/applications/test-stacks/model.ts';
import { testStackViews } from '#features/applications/test-stacks/views.ts';
import { alert, checkAlerts } from '#features/monitoring/alerts/conditions.ts';
import type { Alert } from '#features/monitoring/alerts/model.ts';
import { HOUR, START } from '#test/core/state/fixtures.ts';
import { TEST_STACK, testStackSite } from './site.ts';

const base = { id: 1, at: START - HOUR, notes: [], isScheduled: true };
const PASSED: CheckResult = { ...base, at: START - 5 * HOUR, outcome: 'passed', reason: '' };
const FAILED: CheckResult = { ...base, outcome: 'failed', service: 'db', reason: 'exit code 1' };
const NOT_TRIED: CheckResult = { ...base, outcome: 'not-tried', reason: 'no room' };

/** What is shown of `shop`, which has a schedule and these results, oldest first. */
async function shown(results: CheckResult[], open: Alert[] = []) {
  const { state } = await testStackSite(true);
  const passed = results.findLast(({ outcome, isChosen }) => outcome === 'passed' && !isChosen);
  state.tables.set(stackChecks.prefix, new Map([['shop', { results, ...(passed && { passed }) }]]));
  state.tables.set(checkSchedules.prefix, new Map([['shop', { nextAt: START + HOUR }]]));
  const views = testStackViews(() => state);
  const fields = views.problemFields?.() ?? {};
  const cluster = { quorum: { ok: true }, conflicts: [], unaccounted: [] };
  const status = statusOf(cluster as never, [], { items: [], ...fields } as never);
  const alerts = (fields.stackChecks ?? []).flatMap((one) => checkAlerts(one, open));
  return { status, lines: testStackLines(status, START), alerts, metrics: await views.metrics?.() };
}

it.each([
  [[], 'scheduled, but not checked yet', []],
  [[PASSED], 'started from its backups 5 hours ago', []],
  [[FAILED], 'FAILED 1 hour ago; no check has passed yet', ['failed']],
  [[FAILED, PASSED], 'started from its backups 5 hours ago', []],
  [[PASSED, { ...FAILED, isChosen: true as const }], 'started from its backups 5 hours ago', []],
  [[PASSED, NOT_TRIED], 'could not be tried 1 hour ago; last started from its backups 5 hours ago', []],
  [[NOT_TRIED, { ...NOT_TRIED, isScheduled: false }], 'could not be tried', []],
  [[NOT_TRIED, PASSED, NOT_TRIED], 'could not be tried', []],
  [[NOT_TRIED, NOT_TRIED], 'could not be tried', ['not-tried']],
  [[FAILED, NOT_TRIED], 'could not be tried', ['failed']],
])('shows history %#', async (results, line, kinds) => {
  const { status, lines, alerts } = await shown(results);
  expect(lines[0]).toContain(`Checks    shop: ${line}`);
  expect(alerts.map(({ type }) => type)).toEqual(kinds.map((kind) => `check.${kind}`));
  expect(status.problems).toHaveLength(kinds.length);
});

it('names the service, the reason and the logs of a failure, and lists the test stacks', async () => {
  const { status, lines, alerts, metrics } = await shown([PASSED, FAILED]);
  const [problem, next] = ['db did not start from its backups: exit code 1', 'task-org try shop --logs'];
  expect(status.problems).toEqual([{ kind: 'check', name: 'shop', problem, next }]);
  expect(alerts).toMatchObject([
    { subject: 'shop', message: `stack shop: it failed the check of its backups. Next: ${next}` },
  ]);
  expect(lines[1]).toBe(`Trying    test stack ${TEST_STACK} of shop, on n2, ends within 1h`);
  const listed = readFileSync('docs/metrics.md', 'utf8').match(/(?<=^\| `)taskorg_stack_check_\w+/gm);
  expect(metrics?.match(/(?<=^# TYPE )\w+/gm)).toEqual(listed);
  expect(metrics).toContain('taskorg_stack_check_failed{stack="shop"} 1');
  expect(metrics).toContain(`taskorg_stack_check_last_success_timestamp_seconds{stack="shop"} ${PASSED.at / 1000}`);
});

it('resolves the alert of a failure that has left the history only after a pass', async () => {
  const open = [alert('check.failed', 'shop', 'it failed'), alert('check.failed', 'blog', 'it failed')];
  expect((await shown([NOT_TRIED], open)).alerts).toEqual([open[0]]);
  expect((await shown([NOT_TRIED, PASSED], open)).alerts).toEqual([]);
});
