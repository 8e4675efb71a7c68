import type { Command } from 'commander';
import { readCapacity } from '#features/cluster/capacity/client.ts';
import type { CapacityView } from '#features/cluster/capacity/model.ts';
import { ADDRESS_OFFER, ADDRESS_TASK, readClusterAddress } from '#features/network/https-domains/client.ts';
import {
  briefState,
  dataRiskOf,
  hasData,
  MAX_PROBLEMS,
  OUTDATED,
  type Problem,
  problemLines,
  problemsOf,
  problemsShown,
  realTasks,
} from '#features/monitoring/status/text.ts';
import { shortLines, shortList } from '#model/short-list.ts';
import { escapeLine } from '#model/terminal-text.ts';
import type { ClusterView, NodeView, TaskList, TaskView } from '#services/api/schemas.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { type Listing, print } from '#terminal/output.ts';
import { cutToWidth } from '#terminal/table.ts';
import { inSeconds, listStackTimes, type StackTime, stackTimes } from './task/stack-times.ts';
import type { OperationView } from '#model/operations.ts';
import type { RunningTestStack, StackCheckView } from '#model/test-stack-views.ts';
import { formatAge, formatDuration } from '#model/human-units.ts';

interface Status {
  /** What runs and what waits. Absent if nothing does. */
  readonly operations?: readonly OperationView[];
  /** Set while the machines reboot one at a time. */
  readonly reboot?: string;
  /** One line for each stack whose images are being updated. */
  readonly updates?: readonly string[];
  /** The test stacks, under the name that the JSON has. Their tasks are counted nowhere else. */
  readonly copies?: readonly RunningTestStack[];
  /** When each stack that has had a check, or has a schedule, last started from its backups. */
  readonly checks?: readonly StackCheckView[];
  /** Tasks for which a check found a newer image. Absent if there are none. */
  readonly outdated?: readonly string[];
  /** The stacks that have a task which waits for its turn to start, with the time until they are ready. */
  readonly queued?: readonly StackTime[];
  /** When the stacks of each machine would be back after its loss. Only machines whose stacks would wait for each other are listed. */
  readonly failover?: readonly { readonly node: string; readonly stacks: readonly StackTime[] }[];
  readonly overloaded?: TaskList['overloaded'];
  /** Running tasks that use their machine, and so do not fail over. */
  readonly tied?: readonly { readonly name: string; readonly node: string }[];
  /** Absent without a quorum. */
  readonly capacity?: CapacityView;
  /** Without it, the rest may be out of date. */
  readonly hasQuorum: boolean;
  readonly master: string | null;
  /** Counts by status, and by state. */
  readonly machines: Readonly<Record<string, number>>;
  readonly tasks: Readonly<Record<string, number>>;
  /** Counts of tasks. `atRisk` is null if this peer cannot know. */
  readonly data: { readonly tasks: number; readonly atRisk: number | null; readonly onHostPaths?: number };
  readonly problems: readonly Problem[];
}

/** Stacks that one line names. */
const MAX_STACKS = 3;
const MAX_OPERATIONS = 3;
const MAX_CHECKS = 5;

function countEach(words: readonly string[]): Record<string, number> {
  const counts: Record<string, number> = {};
  for (const word of words) counts[word] = (counts[word] ?? 0) + 1;
  return counts;
}

function startsOf({ items, overloaded }: TaskList): Pick<Status, 'queued' | 'failover' | 'overloaded' | 'tied'> {
  const timesOf = (tasks: readonly TaskView[], msOf: (task: TaskView) => number | undefined): StackTime[] =>
    stackTimes(tasks.flatMap((task) => (msOf(task) ? { name: task.stack ?? task.name, ms: msOf(task) ?? 0 } : [])));
  const queued = timesOf(items, ({ readyInMs }) => readyInMs);
  const onOneMachine = items.filter(
    ({ stack, slots }) => stack !== undefined && slots.length === 1 && !slots[0]?.waitsFor,
  );
  const failover = [...Map.groupBy(onOneMachine, ({ node }) => node)]
    .map(([node, tasks]) => ({
      node,
      stacks: timesOf(tasks, ({ backInMs, data }) => backInMs && (data?.recoveryMs ?? backInMs)),
    }))
    .filter(({ stacks }) => stacks.length > 1)
    .sort((a, b) => (b.stacks.at(-1)?.ms ?? 0) - (a.stacks.at(-1)?.ms ?? 0));
  const tied = items.flatMap(({ name, node, isTiedToMachine }) => (isTiedToMachine && node ? { name, node } : []));
  return {
    ...(tied.length > 0 && { tied }),
    ...(queued.length > 0 && { queued }),
    ...(failover.length > 0 && { failover }),
    ...(overloaded && { overloaded }),
  };
}

/** The slowest machine's failover stands for all, and is left out while a recovery is under way. */
function startLines({ queued, failover: [slowest] = [], overloaded = [], tied = [], machines }: Status): string[] {
  const names = machines.alive === 1 ? '' : overloaded.map(({ node }) => node).join(', ');
  const leaseMs = Math.max(0, ...overloaded.map((one) => one.leaseMs));
  const staying = machines.alive === 1 ? [] : tied.map(({ name, node }) => `${name} on ${node}`);
  return [
    ...(staying.length > 0 ? [`Stays     ${shortList(staying, 2)}, without failover; see task-org what-if`] : []),
    ...(queued ? [`Queued    ${listStackTimes(queued, MAX_STACKS)}`] : []),
    ...(slowest && !queued ? [`Failover  of ${slowest.node}: ${listStackTimes(slowest.stacks, MAX_STACKS)}`] : []),
    ...(names ? [`Overload  on ${names}: a failover from there waits up to ${inSeconds(leaseMs)} for the lease`] : []),
  ];
}

/** A shortfall is listed among the problems, and so is a task that has no machine and may be waiting for room. */
function capacityLines({ capacity, tasks, queued }: Status): string[] {
  if (capacity === undefined || capacity.machines.length < 2 || !tasks.running || queued) return [];
  const { shortfalls, unknown, lopsided } = capacity;
  const unmeasured = shortList(unknown, 1);
  const verdict =
    unknown.length > 0 ? `not known yet for ${unmeasured}` : "each machine's tasks have room on the others";
  return [
    ...(shortfalls.length === 0 && !tasks.pending && !tasks.moving && !tasks.waiting ? [`Capacity  ${verdict}`] : []),
    ...(lopsided ? [`Lopsided  ${lopsided.problem}`, `          to even that out: ${lopsided.remedy}`] : []),
  ];
}

function operationLines({ operations = [] }: Status): string[] {
  const titleOf = (kind: string): string => `${kind.charAt(0).toUpperCase()}${kind.slice(1)}`.padEnd(10);
  const lines = operations.map(
    ({ kind, what, phase }) => `${titleOf(kind)}${what.replace(`${kind} of `, '')}: ${phase}`,
  );
  const shown = shortLines(lines, MAX_OPERATIONS, ': task-org operation ls');
  return shown.map((line, i) => (i < MAX_OPERATIONS ? line : titleOf('') + line));
}

function describeCheck({ stack, passedAt, last }: StackCheckView, now: number): string {
  const passed = passedAt === undefined ? undefined : `started from its backups ${formatAge(now - passedAt)} ago`;
  if (last === undefined || last.outcome === 'passed') return `${stack}: ${passed ?? 'scheduled, but not checked yet'}`;
  const outcome = `${last.outcome === 'failed' ? 'FAILED' : 'could not be tried'} ${formatAge(now - last.at)} ago`;
  return `${stack}: ${outcome}; ${passed ? `last ${passed}` : 'no check has passed yet'}`;
}

/** The checks that need attention come first, and then those whose last pass is oldest. */
export function testStackLines({ checks = [], copies: testStacks = [] }: Status, now: number): string[] {
  const rank = ({ last, passedAt = 0 }: StackCheckView): number => (last && last.outcome !== 'passed' ? -1 : passedAt);
  const checked = checks.toSorted((a, b) => rank(a) - rank(b)).map((check) => describeCheck(check, now));
  const running = testStacks.map(({ name, stack, purpose, node, expiresAt }) => {
    if (purpose !== 'look')
      return `test stack ${name} of ${stack}, on ${node}, for ${purpose === 'check' ? 'a check' : "an update's trial"}`;
    const minutes = Math.max(1, Math.ceil((expiresAt - now) / 60_000));
    return `test stack ${name} of ${stack}, on ${node}, ends within ${formatDuration(minutes * 60_000)}`;
  });
  const titled = (title: string, lines: readonly string[]): string[] =>
    lines.map((line, i) => `${(i === 0 ? title : '').padEnd(10)}${line}`);
  return [
    ...titled('Checks', shortLines(checked, MAX_CHECKS, ': task-org status --format json')),
    ...titled('Trying', shortLines(running, MAX_STACKS, ': task-org try')),
  ];
}

export function statusOf(
  cluster: ClusterView,
  nodes: readonly NodeView[],
  tasks: TaskList,
  found?: CapacityView,
): Status {
  const capacity = cluster.quorum.ok ? found : undefined;
  const { rebootProgress } = tasks;
  const items = realTasks(tasks.items);
  const atRisk = items.filter((task) => dataRiskOf(task)?.isSafe === false).length;
  const onHostPaths = items.filter(({ hostPathBackups }) => hostPathBackups?.some(({ isOff }) => isOff)).length;
  const outdated = items.flatMap(({ name, newerImage }) => (newerImage ? name : []));
  return {
    hasQuorum: cluster.quorum.ok,
    master: cluster.masterName,
    machines: countEach(nodes.map(({ status }) => status)),
    tasks: countEach(items.map(briefState)),
    data: {
      tasks: items.filter(hasData).length,
      atRisk: cluster.quorum.ok ? atRisk : null,
      ...(onHostPaths > 0 && { onHostPaths }),
    },
    ...(tasks.operations && { operations: tasks.operations }),
    ...(tasks.updateProgress && { updates: tasks.updateProgress }),
    ...(rebootProgress !== undefined && { reboot: rebootProgress }),
    ...(outdated.length > 0 && { outdated }),
    ...(tasks.stackCopies && { copies: tasks.stackCopies }),
    ...(tasks.stackChecks && { checks: tasks.stackChecks }),
    ...startsOf({ ...tasks, items }),
    ...(capacity && { capacity }),
    problems: problemsOf(cluster, nodes, tasks, capacity),
  };
}

function describeData({ tasks, atRisk }: Status['data']): string {
  if (atRisk === null) return 'unknown without a quorum';
  if (tasks === 0) return 'no task has data in volumes or backups';
  return `at risk in ${atRisk} of ${tasks} ${tasks === 1 ? 'task' : 'tasks'} with data`;
}

const SUBJECTS: Partial<Record<Problem['kind'], string>> = { data: 'data of', 'lost-writes': 'lost writes of' };

function printStatus(status: Status, { quorum, tieBreaker }: ClusterView): void {
  const { hasQuorum, master, machines, tasks, data, outdated } = status;
  const problems = problemLines(status.problems);
  const width = (process.stdout.isTTY && process.stdout.columns) || Infinity;
  const list = (counts: Status['tasks']): string =>
    Object.entries(counts)
      .map(([word, count]) => `${count} ${word}`)
      .join(', ');
  const lack = quorum.alive < quorum.needed ? 'NO QUORUM' : 'NO MASTER';
  print(`Machines  ${list(machines)}; ${hasQuorum ? `${master} is master` : lack}`);
  if (tieBreaker?.state === 'ready' || tieBreaker?.state === 'alone' || tieBreaker?.withoutData)
    print(cutToWidth(`          ${escapeLine(tieBreaker.message)}`, width));
  print(`Tasks     ${list(tasks) || 'none'}${hasQuorum ? '' : ' (may be out of date)'}`);
  for (const line of [...startLines(status), ...capacityLines(status), ...operationLines(status)])
    print(cutToWidth(escapeLine(line), width));
  if (outdated)
    print(`Images    newer for ${outdated.length === 1 ? outdated[0] : `${outdated.length} tasks`}; see ${OUTDATED}`);
  print(`Data      ${describeData(data)}`);
  const { onHostPaths } = data;
  if (onHostPaths)
    print(
      `          not counted: host paths of ${onHostPaths} ${onHostPaths === 1 ? 'task' : 'tasks'} with backup: off`,
    );
  for (const line of testStackLines(status, Date.now())) print(cutToWidth(escapeLine(line), width));
  print('');
  const shown = problemsShown(problems);
  for (const { kind, title, problem, next, effect, severity } of shown) {
    print(cutToWidth(escapeLine(`${SUBJECTS[kind] ?? kind}${title && ` ${title}`}: ${problem}`), width));
    if (effect) print(cutToWidth(escapeLine(`  ${severity}: ${effect}`), width));
    print(`  next: ${escapeLine(next)}`);
  }
  if (problems.length > shown.length)
    print(`and ${problems.length - shown.length} more: task-org status --format json`);
  if (problems.length > 0) return;
  if (machines.alive === 1) print('One machine cannot fail over. To join another: task-org token');
  else if (list(tasks) === '') print('To start a task: task-org run IMAGE, or task-org up for a Compose project');
  else print('No problem found. To see what a failure would cost: task-org what-if NODE');
}

export function statusCommand(program: Command): void {
  const command = program
    .command('status')
    .description('show machines, tasks, data at risk, and what to do next')
    .addOption(formatOption('table (plain text), or json'))
    .addHelpText(
      'after',
      `
It exits with 1 if it finds a problem. Advice does not count, such as to add a machine or a tie-breaker.
${examples('task-org status', 'task-org status --format json')}`,
    );
  clientAction(command, async (client, { format }: { format: string }) => {
    const [cluster, nodes, tasks, capacity] = await Promise.all([
      client.get<ClusterView>('/v1/cluster'),
      client.get<Listing<NodeView>>('/v1/nodes'),
      client.get<TaskList>('/v1/tasks?all=true'),
      readCapacity(client),
    ]);
    const status = statusOf(cluster, nodes.items, tasks, capacity);
    if (status.problems.some(({ isAdvice }) => !isAdvice)) process.exitCode = 1;
    if (format === 'json') return print(JSON.stringify(status));
    printStatus(status, cluster);
    if (status.problems.length >= MAX_PROBLEMS || tasks.items.some(({ name }) => name === ADDRESS_TASK)) return;
    // Only advice: a limited token may not read it.
    if ((await readClusterAddress(client).catch(() => undefined))?.isRecommended) print(ADDRESS_OFFER);
  });
}
