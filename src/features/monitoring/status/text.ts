import { shortList } from '#model/short-list.ts';
import { listOnlyCopies } from '#model/history-loss.ts';
import { describeFault, isAboutOriginals } from '#model/machine-faults.ts';
import { describeRecovery } from '#services/api/outage-text.ts';
import { quorumText } from '#services/api/quorum-text.ts';
import type { ClusterView, NodeView, TaskList, TaskView } from '#services/api/schemas.ts';
import type { ConsensusView } from '#services/api/views-consensus.ts';
import type { ProblemFields } from '#services/api/feature-views.ts';
import type { CapacityView } from '#features/cluster/capacity/model.ts';
import { ADDRESS_TASK } from '#features/network/https-domains/text.ts';
import { describeLostWrites, hasLostWrites, stepsForLostWrites } from '#services/api/lost-writes-text.ts';
import { causeOfRisk, explainCauses, isAway } from './causes.ts';
import { deploymentProblems } from './failed-deployments.ts';
import type { Problem } from './problem.ts';
import { briefState, dataRiskOf, undoOfDeletion } from './task-risks.ts';

// The problems that `status` and the overview show. The page bundles this file, so it imports only types and wording.

export { problemLines } from './causes.ts';
export type { Problem, ProblemLine } from './problem.ts';
export { briefState, dataRiskOf, hasData } from './task-risks.ts';

/** Two lines each, on a screen of 24. */
export const MAX_PROBLEMS = 7;
export const OUTDATED = 'task-org outdated --status';

/** Leaves out the tasks of test stacks, whose state says nothing about the cluster's health. */
export const realTasks = (tasks: readonly TaskView[]): TaskView[] => tasks.filter(({ copyOf }) => copyOf === undefined);

const isQueued = (task: TaskView): boolean => briefState(task) === 'queued';

function clusterProblems(cluster: ConsensusView): Problem[] {
  const { quorum, conflicts, unaccounted } = cluster;
  return [
    ...(quorum.ok ? [] : [`quorum: ${quorumText(cluster)}`]),
    ...conflicts.map(({ peer }) => `${peer} is of another epoch`),
    ...(unaccounted.length > 0 ? [`exclusive tasks wait for ${unaccounted.join(', ')}`] : []),
  ].map((problem) => ({ kind: 'cluster', name: '', problem, next: 'task-org cluster status' }));
}

function machineProblems(
  { name, status, condition, faults = [], onlyCopies }: NodeView,
  hasQuorum: boolean,
  rejected: ClusterView['rejected'] = [],
): Problem[] {
  const about = { kind: 'machine', name, next: `task-org node inspect ${name}` } as const;
  const refusal = status === 'alive' ? undefined : rejected.find(({ peer }) => peer === name);
  if (refusal)
    return [{ ...about, problem: `refused by this machine: ${refusal.reason}`, next: 'task-org cluster status' }];
  if (status === 'left') return [];
  const seen = hasQuorum ? status : `${status} as seen from here; it may only be cut off from this machine`;
  const problem = onlyCopies ? `${seen}, with data that no other machine has` : seen;
  // Only its supervisor's answer shows that the machine is on.
  if (status === 'agent-down') return [{ ...about, problem, next: `on ${name}: task-org doctor` }];
  const remove = onlyCopies
    ? `removing it would lose ${listOnlyCopies(onlyCopies, Date.now())}`
    : `if it is gone for good: task-org node rm ${name}`;
  const removal = hasQuorum && status === 'dead' ? `; ${remove}` : '';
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
  const state = ['queued', 'waiting'].find((word) => word === briefState(task)) ?? task.state;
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
      {
        ...about,
        problem: 'its adoption is not complete, so only Docker can run it; unless adopt is still running, repeat it',
        next: `task-org adopt ${stack}`,
      },
    ];
  const problem = state === 'running' ? error : `${state}${error && `: ${error}`}`;
  // A deadline is worth a line of its own.
  const isStranded = failoverWaits.length === 0 && (state === 'lost' || state === 'waiting');
  const causedBy = isStranded ? slots.find(({ waitsFor }) => waitsFor)?.waitsFor : undefined;
  if (problem) return [{ ...about, problem, ...(causedBy && { causedBy }) }];
  const recovery = describeRecovery({ state, slots });
  if (recovery) return [{ ...about, problem: `recovering: ${recovery}` }];
  if (update?.status !== 'failed' && update?.status !== 'paused') return [];
  return [{ ...about, problem: `update ${update.status}: ${update.message}`, next: `task-org history ${name}` }];
}

function imageProblem(
  { image, node, tasks }: NonNullable<TaskList['soleImages']>[number],
  nodes: readonly NodeView[],
): Problem {
  const others = nodes.filter(({ name, role }) => name !== node && role !== 'witness');
  const [target, away] = [others.find(({ status }) => status === 'alive'), others.find(isAway)];
  return {
    kind: 'image',
    name: image,
    problem: `it is on ${node}, and no other reachable machine has it or can pull it, so ${tasks.join(', ')} cannot fail over`,
    next: target ? `task-org image push ${image} NODE` : 'start another machine, which then gets the image',
    ...(!target && away && { causedBy: away.name }),
  };
}

/** One line for each machine that has the data of tasks, but not their images. */
function missingImageProblems(tasks: readonly TaskView[]): Problem[] {
  const gaps = tasks.flatMap((task) => (task.imageMissingOn ?? []).map((node) => ({ task, node })));
  return [...Map.groupBy(gaps, ({ node }) => node)].map(([node, ofNode]) => {
    const names = ofNode.map(({ task }) => task.name);
    const source = ofNode[0]?.task.slots.find((slot) => slot.node)?.node ?? 'NODE';
    return {
      kind: 'image',
      name: node,
      problem: `it lacks the image of ${shortList(names, 3)}, so a failover to it would take longer`,
      next: `wait for the copy; if it fails, task-org node inspect ${source} says why`,
    };
  });
}

/** Undefined unless the task's copies are missing for want of a machine that may take them. */
function stepToMoreMachines(nodes: readonly NodeView[], { data }: TaskView): string | undefined {
  if (nodes.filter(({ role }) => role !== 'witness').length === 1) return 'join another machine: task-org token';
  const machines = nodes.filter(({ role, status }) => role !== 'witness' && status !== 'left');
  const drained = machines.filter(({ availability }) => availability === 'drain');
  const usable = drained.find(({ status }) => status === 'alive');
  if (usable === undefined || machines.length - drained.length > (data?.copiesWanted ?? 0)) return undefined;
  return `a drained machine takes no copies: task-org node undrain ${usable.name}`;
}

/** A fault has precedence over advice, which would otherwise hide it for good in a small cluster. */
function dataProblems(task: TaskView, nodes: readonly NodeView[], causedBy: string | undefined): Problem[] {
  const machines = nodes.filter(({ role }) => role !== 'witness').length;
  const fault = dataRiskOf(task, machines);
  const risk = fault ?? dataRiskOf(task);
  if (risk === undefined) return [];
  const next = (risk.missingCopies && stepToMoreMachines(nodes, task)) || risk.next;
  return [
    {
      kind: 'data',
      name: task.name,
      problem: risk.problem,
      next,
      ...(fault === undefined && { isAdvice: true }),
      ...(causedBy && risk.missingCopies && { causedBy }),
    },
  ];
}

function lostWritesProblems({ name, data }: TaskView): Problem[] {
  const lost = data?.lostWrites;
  if (lost === undefined) return [];
  const about = { name, problem: describeLostWrites(lost), next: stepsForLostWrites(name, lost) };
  return [{ kind: 'lost-writes', ...about, ...(!hasLostWrites(lost) && { isAdvice: true }) }];
}

/** Advice, because such a directory is often mounted there on purpose. */
function leftOutProblems({ name, data }: TaskView): Problem[] {
  if (data?.leftOutDirectories === undefined) return [];
  const problem = `its backups leave out ${data.leftOutDirectories.join(', ')}`;
  const next = `move what you need into a plain directory of the volume, and run task-org verify ${name}`;
  return [{ kind: 'data', name, problem, next, isAdvice: true }];
}

function tieBreakerProblems(tieBreaker: TaskList['tieBreaker']): Problem[] {
  if (!tieBreaker?.next) return [];
  const { message, next, state } = tieBreaker;
  return [{ kind: 'cluster', name: '', problem: message, next, ...(state === 'none' && { isAdvice: true }) }];
}

/** Most urgent first. Leave out `capacity` without a quorum, since it is then out of date. */
export function problemsOf(
  cluster: ConsensusView & Pick<TaskList, 'tieBreaker'> & Partial<Pick<ClusterView, 'rejected'>>,
  nodes: readonly NodeView[],
  tasks: ProblemFields & { readonly items: readonly TaskView[] },
  capacity: CapacityView | undefined,
): Problem[] {
  const items = realTasks(tasks.items);
  const { offsiteProblems, certificateProblems = [], rebootProblem, soleImages = [], imageCheckProblem } = tasks;
  const away = nodes.filter((node) => isAway(node) && node.role !== 'witness').map(({ name }) => name);
  const catchingUp = [...new Set(items.flatMap((task) => dataRiskOf(task)?.catchingUp ?? []))];
  const risks = items.flatMap((task) => dataProblems(task, nodes, causeOfRisk(task, away, catchingUp)));
  const all: Problem[] = [
    ...tieBreakerProblems(cluster.tieBreaker),
    ...clusterProblems(cluster),
    ...(rebootProblem
      ? [{ kind: 'cluster', name: '', problem: rebootProblem, next: 'task-org cluster reboot --status' } as const]
      : []),
    ...nodes.flatMap((node) => machineProblems(node, cluster.quorum.ok, cluster.rejected)),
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
    ...items.flatMap(lostWritesProblems),
    ...risks,
    ...items.flatMap(leftOutProblems),
    ...(tasks.deletedFiles ?? []).map(
      ({ task, backup, liveFolder }): Problem => ({
        kind: 'data',
        name: task,
        problem: `files of the live folder ${liveFolder} were deleted`,
        next: `task-org ${undoOfDeletion(task, backup)}`,
      }),
    ),
    ...deploymentProblems(tasks, items),
    ...(tasks.stackChecks ?? []).flatMap(({ stack, problems }) =>
      problems.map(({ problem, next }): Problem => ({ kind: 'check', name: stack, problem, next })),
    ),
    ...(tasks.gitProblems ?? []).map((one): Problem => ({ kind: 'git', ...one })),
    ...(capacity?.shortfalls ?? []).map(
      ({ problem, remedy }): Problem => ({ kind: 'capacity', name: '', problem, next: remedy }),
    ),
    ...soleImages.map((sole) => imageProblem(sole, nodes)),
    ...missingImageProblems(items.filter(({ name }) => !soleImages.some((sole) => sole.tasks.includes(name)))),
    ...(imageCheckProblem ? [{ kind: 'cluster', name: '', problem: imageCheckProblem, next: OUTDATED } as const] : []),
    ...(offsiteProblems ?? []).map(
      ({ cause, remedy }): Problem => ({ kind: 'offsite', name: '', problem: cause, next: remedy }),
    ),
    ...certificateProblems.map(
      ({ name, message }): Problem => ({ kind: 'domain', name, problem: message, next: 'task-org domain ls' }),
    ),
  ];
  return explainCauses(all, nodes, items);
}

/** The first of each kind has precedence, so that many failing tasks do not hide a domain's problem. Lost writes are all shown. */
export function problemsShown<T extends Problem>(problems: readonly T[]): T[] {
  const firsts = [...Map.groupBy(problems, ({ kind }) => kind).values()].flatMap((ofKind) => ofKind.slice(0, 1));
  const shown = new Set([...new Set([...firsts, ...problems])].slice(0, Math.max(MAX_PROBLEMS, firsts.length)));
  return problems.filter((problem) => shown.has(problem) || (problem.kind === 'lost-writes' && !problem.isAdvice));
}
