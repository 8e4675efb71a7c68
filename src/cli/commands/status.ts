import type { Command } from 'commander';
import { readCapacity } from '../../features/capacity/client.ts';
import type { CapacityView } from '../../features/capacity/model.ts';
import { ADDRESS_OFFER, ADDRESS_TASK, readClusterAddress } from '../../features/domains/client.ts';
import { describeFault, isAboutOriginals } from '../../model/machine-faults.ts';
import { escapeLine } from '../../model/terminal-text.ts';
import { describeRecovery } from '../../services/api/outage-text.ts';
import type { ClusterView, NodeView, SlotView, TaskList, TaskView } from '../../services/api/schemas.ts';
import { clientAction, examples, formatOption } from '../../terminal/command.ts';
import { type Listing, print } from '../../terminal/output.ts';
import { cutToWidth } from '../../terminal/table.ts';
import { quorumText } from './cluster/quorum-text.ts';
import { inSeconds, listStackTimes, type StackTime, stackTimes } from './task/stack-times.ts';
import { briefState, dataRiskOf, hasData } from './task/summaries.ts';
import type { OperationView } from '../../model/operations.ts';

interface Problem {
  readonly kind: 'cluster' | 'machine' | 'task' | 'data' | 'image' | 'offsite' | 'domain' | 'update' | 'capacity';
  readonly name: string;
  readonly problem: string;
  readonly next: string;
  readonly failoverWaits?: readonly SlotView['failoverWait'][];
}

interface Status {
  /** What runs and what waits. Absent if nothing does. */
  readonly operations?: readonly OperationView[];
  /** Set while the machines reboot one at a time. */
  readonly reboot?: string;
  /** One line for each stack whose images are being updated. */
  readonly updates?: readonly string[];
  /** Tasks for which a check found a newer image. Absent if there are none. */
  readonly outdated?: readonly string[];
  /** The stacks that have a task which waits for its turn to start, with the time until they are ready. */
  readonly queued?: readonly StackTime[];
  /** When the stacks of each machine would be back after its loss. Only machines whose stacks would wait for each other are listed. */
  readonly failover?: readonly { readonly node: string; readonly stacks: readonly StackTime[] }[];
  readonly overloaded?: TaskList['overloaded'];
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

/** Two lines each, on a screen of 24. */
const MAX_PROBLEMS = 7;
/** Stacks that one line names. */
const MAX_STACKS = 3;
const MAX_OPERATIONS = 3;
const OUTDATED = 'task-org outdated --status';

const isQueued = (task: TaskView): boolean => briefState(task) === 'queued';

function countEach(words: readonly string[]): Record<string, number> {
  const counts: Record<string, number> = {};
  for (const word of words) counts[word] = (counts[word] ?? 0) + 1;
  return counts;
}

function clusterProblems(cluster: ClusterView): Problem[] {
  const { quorum, conflicts, unaccounted } = cluster;
  return [
    ...(quorum.ok ? [] : [`quorum: ${quorumText(cluster)}`]),
    ...conflicts.map(({ peer }) => `${peer} is of another epoch`),
    ...(unaccounted.length > 0 ? [`exclusive tasks wait for ${unaccounted.join(', ')}`] : []),
  ].map((problem) => ({ kind: 'cluster', name: '', problem, next: 'task-org cluster status' }));
}

function machineProblems({ name, status, condition, faults = [] }: NodeView, hasQuorum: boolean): Problem[] {
  const about = { kind: 'machine', name, next: `task-org node inspect ${name}` } as const;
  if (status === 'left') return [];
  const problem = hasQuorum ? status : `${status} as seen from here; it may only be cut off from this machine`;
  // Only its supervisor's answer shows that the machine is on.
  if (status === 'agent-down') return [{ ...about, problem, next: `on ${name}: task-org doctor` }];
  const removal = hasQuorum && status === 'dead' ? `; if it is gone for good: task-org node rm ${name}` : '';
  if (status !== 'alive') return [{ ...about, problem, next: `check its power, network and peer${removal}` }];
  if (faults.length > 0)
    return faults.map((fault) =>
      isAboutOriginals(fault) && !fault.recovering
        ? { ...about, problem: fault.cause, next: fault.remedy }
        : { ...about, problem: describeFault(fault) },
    );
  return condition && condition !== 'ok' ? [{ ...about, problem: condition }] : [];
}

function taskProblems(task: TaskView): Problem[] {
  const { name, error, update, managed, stack, slots } = task;
  const state = isQueued(task) ? 'queued' : task.state;
  const failoverWaits = slots.flatMap(({ failoverWait }) => failoverWait ?? []);
  const about = {
    kind: 'task',
    name,
    next: `task-org why ${name}`,
    ...(failoverWaits.length > 0 && { failoverWaits }),
  } as const;
  const need = name === ADDRESS_TASK ? "it holds the cluster's address" : 'the domains need it';
  if (managed && state === 'stopped')
    return [{ ...about, problem: `stopped, although ${need}`, next: `task-org start ${name}` }];
  if (state === 'stopped' || state === 'finished') return [];
  if (state === 'copying')
    return [
      { ...about, problem: 'its adoption is not complete, so only Docker can run it', next: `task-org adopt ${stack}` },
    ];
  if (state !== 'running' || error)
    return [{ ...about, problem: state === 'running' ? error : `${state}${error && `: ${error}`}` }];
  const recovery = describeRecovery({ state, slots });
  if (recovery) return [{ ...about, problem: `recovering: ${recovery}` }];
  if (update?.status !== 'failed' && update?.status !== 'paused') return [];
  return [{ ...about, problem: `update ${update.status}: ${update.message}`, next: `task-org history ${name}` }];
}

function startsOf({ items, overloaded }: TaskList): Pick<Status, 'queued' | 'failover' | 'overloaded'> {
  const timesOf = (tasks: readonly TaskView[], msOf: (task: TaskView) => number | undefined): StackTime[] =>
    stackTimes(tasks.flatMap((task) => (msOf(task) ? { name: task.stack ?? task.name, ms: msOf(task) ?? 0 } : [])));
  const queued = timesOf(items, ({ readyInMs }) => readyInMs);
  const onOneMachine = items.filter(({ stack, slots }) => stack !== undefined && slots.length === 1);
  const failover = [...Map.groupBy(onOneMachine, ({ node }) => node)]
    .map(([node, tasks]) => ({
      node,
      stacks: timesOf(tasks, ({ backInMs, data }) => backInMs && (data?.recoveryMs ?? backInMs)),
    }))
    .filter(({ stacks }) => stacks.length > 1)
    .sort((a, b) => (b.stacks.at(-1)?.ms ?? 0) - (a.stacks.at(-1)?.ms ?? 0));
  return {
    ...(queued.length > 0 && { queued }),
    ...(failover.length > 0 && { failover }),
    ...(overloaded && { overloaded }),
  };
}

/** The slowest machine's failover stands for all, and is left out while a recovery is under way. */
function startLines({ queued, failover: [slowest] = [], overloaded = [] }: Status): string[] {
  const names = overloaded.map(({ node }) => node).join(', ');
  const leaseMs = Math.max(0, ...overloaded.map((one) => one.leaseMs));
  return [
    ...(queued ? [`Queued    ${listStackTimes(queued, MAX_STACKS)}`] : []),
    ...(slowest && !queued ? [`Failover  of ${slowest.node}: ${listStackTimes(slowest.stacks, MAX_STACKS)}`] : []),
    ...(names ? [`Overload  on ${names}: a failover from there waits up to ${inSeconds(leaseMs)} for the lease`] : []),
  ];
}

/** A shortfall is listed among the problems, and so is a task that has no machine and may be waiting for room. */
function capacityLines({ capacity, tasks, queued }: Status): string[] {
  if (capacity === undefined || capacity.machines.length < 2 || !tasks.running || queued) return [];
  const { shortfalls, unknown, lopsided } = capacity;
  const unmeasured = `${unknown[0]}${unknown.length > 1 ? ` and ${unknown.length - 1} more` : ''}`;
  const verdict =
    unknown.length > 0 ? `not known yet for ${unmeasured}` : "each machine's tasks have room on the others";
  return [
    ...(shortfalls.length === 0 && !tasks.pending && !tasks.moving ? [`Capacity  ${verdict}`] : []),
    ...(lopsided ? [`Lopsided  ${lopsided.problem}`, `          to even that out: ${lopsided.remedy}`] : []),
  ];
}

/** A peer of an earlier release names only updates and reboots. */
function operationLines({ operations, updates = [], reboot }: Status): string[] {
  const titleOf = (kind: string): string => `${kind.charAt(0).toUpperCase()}${kind.slice(1)}`.padEnd(10);
  const lines = operations?.map(
    ({ kind, what, phase }) => `${titleOf(kind)}${what.replace(`${kind} of `, '')}: ${phase}`,
  ) ?? [...updates.map((text) => `Update    ${text}`), ...(reboot === undefined ? [] : [`Reboot    ${reboot}`])];
  const more = lines.length - MAX_OPERATIONS;
  return [
    ...lines.slice(0, MAX_OPERATIONS),
    ...(more > 0 ? [`          and ${more} more: task-org operation ls`] : []),
  ];
}

export function statusOf(
  cluster: ClusterView,
  nodes: readonly NodeView[],
  tasks: TaskList,
  found?: CapacityView,
): Status {
  const capacity = cluster.quorum.ok ? found : undefined;
  const { items, offsiteProblems, certificateProblems = [], rebootProblem, rebootProgress, soleImages = [] } = tasks;
  const { imageCheckProblem } = tasks;
  const { tieBreaker } = cluster;
  const risks = items.flatMap((task): Problem[] => {
    const risk = dataRiskOf(task);
    return risk ? [{ kind: 'data', name: task.name, problem: risk.problem, next: risk.next }] : [];
  });
  const atRisk = items.filter((task) => dataRiskOf(task)?.isSafe === false).length;
  const onHostPaths = items.filter(({ hostPaths }) => hostPaths !== undefined).length;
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
    ...startsOf(tasks),
    ...(capacity && { capacity }),
    problems: [
      ...(tieBreaker?.next
        ? [{ kind: 'cluster', name: '', problem: tieBreaker.message, next: tieBreaker.next } as const]
        : []),
      ...clusterProblems(cluster),
      ...(rebootProblem
        ? [{ kind: 'cluster', name: '', problem: rebootProblem, next: 'task-org cluster reboot --status' } as const]
        : []),
      ...nodes.flatMap((node) => machineProblems(node, cluster.quorum.ok)),
      ...(tasks.pausedUpdates ?? []).map(
        ({ stack, problem }): Problem => ({
          kind: 'update',
          name: stack,
          problem,
          next: `task-org compose -p ${stack} update --status`,
        }),
      ),
      ...items.filter((task) => !isQueued(task)).flatMap(taskProblems),
      ...items.filter(isQueued).flatMap(taskProblems),
      ...risks,
      ...(capacity?.shortfalls ?? []).map(
        ({ problem, remedy }): Problem => ({ kind: 'capacity', name: '', problem, next: remedy }),
      ),
      ...soleImages.map(
        ({ image, node, tasks }): Problem => ({
          kind: 'image',
          name: image,
          problem: `it is on ${node}, but on no other reachable machine and in no registry, so ${tasks.join(', ')} cannot fail over`,
          next: `task-org image push ${image} NODE`,
        }),
      ),
      ...(imageCheckProblem
        ? [{ kind: 'cluster', name: '', problem: imageCheckProblem, next: OUTDATED } as const]
        : []),
      ...(offsiteProblems ?? []).map(
        ({ cause, remedy }): Problem => ({ kind: 'offsite', name: '', problem: cause, next: remedy }),
      ),
      ...certificateProblems.map(
        ({ name, message }): Problem => ({ kind: 'domain', name, problem: message, next: 'task-org domain ls' }),
      ),
    ],
  };
}

function describeData({ tasks, atRisk }: Status['data']): string {
  if (atRisk === null) return 'unknown without a quorum';
  if (tasks === 0) return 'no task has data in volumes or backups';
  return `at risk in ${atRisk} of ${tasks} ${tasks === 1 ? 'task' : 'tasks'} with data`;
}

/** The first of each kind has precedence, so that many failing tasks do not hide a domain's problem. */
export function problemsShown(problems: readonly Problem[]): Problem[] {
  const firsts = [...Map.groupBy(problems, ({ kind }) => kind).values()].flatMap((ofKind) => ofKind.slice(0, 1));
  const shown = new Set([...new Set([...firsts, ...problems])].slice(0, Math.max(MAX_PROBLEMS, firsts.length)));
  return problems.filter((problem) => shown.has(problem));
}

function printStatus(status: Status, { quorum, tieBreaker }: ClusterView): void {
  const { hasQuorum, master, machines, tasks, data, outdated, problems } = status;
  const width = (process.stdout.isTTY && process.stdout.columns) || Infinity;
  const list = (counts: Status['tasks']): string =>
    Object.entries(counts)
      .map(([word, count]) => `${count} ${word}`)
      .join(', ');
  const lack = quorum.alive < quorum.needed ? 'NO QUORUM' : 'NO MASTER';
  print(`Machines  ${list(machines)}; ${hasQuorum ? `${master} is master` : lack}`);
  if (tieBreaker?.state === 'ready' || tieBreaker?.state === 'alone')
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
      `          not counted: host paths of ${onHostPaths} ${onHostPaths === 1 ? 'task' : 'tasks'}, which are in no backup`,
    );
  print('');
  const shown = problemsShown(problems);
  for (const { kind, name, problem, next } of shown) {
    print(cutToWidth(escapeLine(`${kind === 'data' ? 'data of' : kind}${name && ` ${name}`}: ${problem}`), width));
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
    .addHelpText('after', examples('task-org status', 'task-org status --format json'));
  clientAction(command, async (client, { format }: { format: string }) => {
    const [cluster, nodes, tasks, capacity] = await Promise.all([
      client.get<ClusterView>('/v1/cluster'),
      client.get<Listing<NodeView>>('/v1/nodes'),
      client.get<TaskList>('/v1/tasks?all=true'),
      readCapacity(client),
    ]);
    const status = statusOf(cluster, nodes.items, tasks, capacity);
    if (format === 'json') return print(JSON.stringify(status));
    printStatus(status, cluster);
    if (status.problems.length >= MAX_PROBLEMS || tasks.items.some(({ name }) => name === ADDRESS_TASK)) return;
    // Only advice: an earlier release lacks the route, and a limited token may not read it.
    if ((await readClusterAddress(client).catch(() => undefined))?.isRecommended) print(ADDRESS_OFFER);
  });
}
