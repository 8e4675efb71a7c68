import { type Grantee, granteeOf, isTimeZoneBind, missingGrants, requiredGrants } from '#model/host-access.ts';
import {
  creationObstacle,
  isDataPath,
  isPerMachine,
  isUnreported,
  kindOn,
  mayCreate,
  namedMachine,
  namedMachines,
  overlaps,
  type PathReport,
  type PathUsers,
  pathUsers,
} from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import { needsShare, shareProblem } from '#model/shares.ts';
import type { Bind } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { allowedOn } from '../scheduling/host-filters.ts';
import type { Candidate, PlacementRequest } from '../scheduling/types.ts';
import { hostAccessOf } from '../state/host-grants.ts';
import { backupOfLostPath } from '../state/host-path-data.ts';
import { copyBackCommand, writtenDataBinds } from '#model/host-path-backups.ts';
import { pinnedMachines } from '../state/host-pins.ts';
import { peerName } from '../state/peer-name.ts';
import type { ClusterState } from '../state/types.ts';
import type { MasterContext } from './types.ts';
import { meetsConstraints } from './constraints.ts';

// Placement rules for tasks that bind-mount host paths: services that share a path run on one machine, and a task never
// gets an empty directory in place of its data.

type View = Pick<MasterContext, 'state' | 'facts'>;

/** The machines as `grantee` sees them: one that does not allow it a path need not report that path. */
export function pathReports({ state, facts }: View, isAlive: (id: NodeId) => boolean, grantee?: Grantee): PathReport[] {
  return [...state.peers.values()]
    .filter(({ witness }) => !witness)
    .map(({ nodeId, name }) => ({
      id: nodeId,
      name,
      isAlive: isAlive(nodeId),
      access: facts.has(nodeId) ? hostAccessOf(state, facts.get(nodeId), grantee) : null,
    }))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
}

/** Adds each machine's path problems to the requests. Call after `withHostPins`: a replica's own pin comes first. */
export function withHostPaths(
  view: View,
  requests: readonly PlacementRequest[],
  candidates: readonly Candidate[],
  isAlive: (id: NodeId) => boolean,
): readonly PlacementRequest[] {
  const { state } = view;
  if (requests.every(({ spec }) => spec.binds === undefined)) return requests;
  const reports = pathReports(view, isAlive);
  const isSpecial = (path: string): boolean => reports.some((machine) => kindOn(machine, path) === 'special');
  const setsByStack = new Map<string, PathUsers[]>();
  const usersOf = ({ name, stack }: TaskSpec): PathUsers | undefined => {
    if (stack === undefined) return undefined;
    if (!setsByStack.has(stack)) {
      const specs = [...state.tasks.values()].flatMap(({ spec }) => (spec.stack === stack ? spec : []));
      setsByStack.set(stack, pathUsers(specs, isSpecial));
    }
    const users = setsByStack.get(stack)?.find(({ specs }) => specs.some((spec) => spec.name === name));
    return users && namedMachines(users).length <= 1 ? users : undefined;
  };
  return requests.map((plain) => {
    if (plain.spec.binds === undefined) return plain;
    // A test stack has its machine already, and gets whatever that has at these paths.
    if (isInTestStack(plain.spec)) return { ...plain, pathProblems: new Map() };
    const machines = pathReports(view, isAlive, granteeOf(plain.spec));
    const users = usersOf(plain.spec);
    const request = users === undefined || plain.pin !== undefined ? plain : withUsers(state, plain, users);
    const problemOn = (candidate: Candidate): string | undefined =>
      (users && request.pin === undefined
        ? firstPlacementProblem(users, candidate, candidates, machines)
        : undefined) ??
      lostDataProblem(state, request.spec, candidate) ??
      request.spec.binds?.map((bind) => bindProblem(request, bind, users, candidate, machines)).find(Boolean);
    const problems = candidates.map((candidate) => [candidate.id, problemOn(candidate)] as const);
    return { ...request, pathProblems: new Map(problems.flatMap(([id, text]) => (text ? [[id, text]] : []))) };
  });
}

function withUsers(state: ClusterState, request: PlacementRequest, users: PathUsers): PlacementRequest {
  const paths = users.paths.join(', ');
  const nodes = [...new Set(users.specs.flatMap((spec) => pinnedMachines(state, spec)))].sort();
  if (nodes.length > 0)
    return { ...request, pin: { nodes, data: `${paths} on ${nodes.map((id) => peerName(state, id)).join(', ')}` } };
  // The owner of a group is placed before its members.
  const names = users.specs.flatMap(({ name, group }) => (group === undefined ? [name] : [name, group]));
  return { ...request, beside: { taskIds: names.flatMap((name) => state.taskNames.get(name) ?? []), paths } };
}

const suits = (spec: TaskSpec, candidate: Candidate): boolean =>
  missingGrants(requiredGrants(spec), allowedOn(candidate, spec)).length === 0 && meetsConstraints(spec, candidate);

/** The first service to be placed fixes the machine for all that share its paths, so the machine must suit them all. */
function firstPlacementProblem(
  users: PathUsers,
  candidate: Candidate,
  candidates: readonly Candidate[],
  machines: readonly PathReport[],
): string | undefined {
  if (namedMachines(users).length === 0)
    for (const path of users.paths) {
      const problem = emptyProblem(path, candidate, machines);
      if (problem !== undefined) return problem;
    }
  const misfit = users.specs.find((spec) => !suits(spec, candidate));
  const suitsAll = (one: Candidate): boolean => users.specs.every((spec) => suits(spec, one));
  return misfit && candidates.some(suitsAll)
    ? `cannot run ${misfit.name}, which also uses ${users.paths.join(', ')}`
    : undefined;
}

function emptyProblem(path: string, { hostAccess }: Candidate, machines: readonly PathReport[]): string | undefined {
  if (kindOn({ access: hostAccess }, path) === 'data') return undefined;
  const holder = machines.find((machine) => kindOn(machine, path) === 'data');
  if (holder !== undefined) return `has nothing in ${path}, unlike ${holder.name}`;
  const unknown = machines.find((machine) => machine.isAlive && isUnreported(machine, path));
  return unknown && `waits for ${unknown.name} to look at ${path}`;
}

/** After its machine was removed, or the cluster was restored, a path's files are only in its backups. */
function lostDataProblem(state: ClusterState, spec: TaskSpec, { hostAccess }: Candidate): string | undefined {
  if (isPerMachine(spec)) return undefined;
  for (const { source } of writtenDataBinds(spec)) {
    const kind = kindOn({ access: hostAccess }, source);
    const lost = kind === 'empty' || kind === 'missing' ? backupOfLostPath(state, source) : undefined;
    if (lost === undefined) continue;
    const copy = copyBackCommand(lost.id, source, lost.hostPath?.isFile);
    return `has nothing in ${source}, whose files are in a backup; stop the task, run there: ${copy}, and start it; or start empty after task-org volume rm ${lost.id}`;
  }
  return undefined;
}

function bindProblem(
  { spec, pin }: PlacementRequest,
  bind: Bind,
  users: PathUsers | undefined,
  candidate: Candidate,
  machines: readonly PathReport[],
): string | undefined {
  if (isTimeZoneBind(bind)) return undefined;
  const { source, readOnly } = bind;
  const isShared = users?.paths.some((path) => overlaps(path, source)) === true;
  const isChosen = pin !== undefined || namedMachine(spec) !== undefined || isPerMachine(spec);
  const kind = kindOn({ access: candidate.hostAccess }, source);
  const report = candidate.hostAccess?.shares?.find(({ path }) => path === source);
  if (needsShare(bind)) {
    const problem = report === undefined ? `has not looked for the share at ${source} yet` : shareProblem(bind, report);
    return problem ?? (kind === 'missing' && !mayCreate(bind) ? `has no ${source}; create it on the share` : undefined);
  }
  if (report?.problem !== undefined) return report.problem;
  if (kind === 'empty' && readOnly && isDataPath(source) && !isShared && !isChosen)
    return emptyProblem(source, candidate, machines);
  if (kind !== undefined && kind !== 'missing') return undefined;
  if (kind === undefined || !mayCreate(bind)) return `has no ${source}; create it there`;
  const isOwnData = isShared ? pin !== undefined || namedMachines(users).length > 0 : !readOnly && isChosen;
  const isSpecial = machines.some((machine) => kindOn(machine, source) === 'special');
  // The machine with the data may lack a directory that one of the services adds.
  const hasData = isShared && users.paths.some((path) => kindOn({ access: candidate.hostAccess }, path) === 'data');
  const obstacle = (isOwnData || hasData) && !isSpecial ? undefined : creationObstacle(machines, source);
  return obstacle && `has no ${source}, which is not created because ${obstacle}`;
}
