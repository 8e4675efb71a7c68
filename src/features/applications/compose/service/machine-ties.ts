import { hostAccessOf } from '#core/state/host-grants.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { granteeOf, missingGrants, requiredGrants } from '#model/host-access.ts';
import { pathUsers } from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import { keptTieOf } from '#model/machine-ties.ts';
import { isRecord } from '#model/schema-check.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { withDefaultSocketView } from '#services/api/default-socket-view.ts';
import { findNode } from '#services/api/views.ts';
import { locateData, survey } from '#features/applications/host-access/service.ts';
import {
  type DocumentedTask,
  describeTie,
  groupOf,
  hasDataOn,
  isPinnedAlready,
  needsMachine,
  presentMachine,
  withMachines,
} from '../core/machine-ties.ts';
import { stackTasks } from '../model.ts';
import type { DeployRequest } from '../schemas.ts';

// Before a deployment: chooses the machine of each service that is tied to one.

type Request = Pick<DeployRequest, 'tasks' | 'bindsOn' | 'dryRun'>;

/** The documents with those machines in them. Invalid ones are returned as they are, for `parseTask` to refuse. */
export async function planMachineTies(
  api: ApiContext,
  stack: string,
  request: Request,
): Promise<{ tasks: Request['tasks']; warnings: string[] }> {
  const { peer } = api.driver;
  const tasks = request.tasks.flatMap((document) => {
    const parsed = parseTaskDocument(document);
    if (!parsed.ok || !isRecord(document)) return [];
    const before = taskNamed(peer.state(), parsed.spec.name)?.spec;
    return { document, before, spec: withDefaultSocketView(peer, parsed.spec, before) };
  });
  if (tasks.length < request.tasks.length) return { tasks: request.tasks, warnings: [] };
  const machines = new Map<string, string>();
  const warnings: string[] = [];
  for (const task of tasks) {
    const { spec, before } = task;
    if (!needsMachine(tasks, task) || isPinnedAlready(peer.state(), spec)) continue;
    const node = await chooseMachine(api, tasks, spec, request);
    const machine = node && peer.state().peers.get(node)?.name;
    if (machine === undefined) continue;
    machines.set(spec.name, machine);
    if (request.dryRun || !(before && keptTieOf(before))) warnings.push(describeTie(spec, machine));
  }
  const untouched = stackTasks(peer.state(), stack)
    .map(({ spec }) => spec)
    .filter(({ name }) => !tasks.some(({ spec }) => spec.name === name));
  const tied = withMachines(tasks, ({ name }) => machines.get(name), untouched);
  return { tasks: tied.map(({ document }) => document), warnings };
}

/** Undefined if the owner has yet to say which machine has its host paths. The deployment is refused then. */
async function chooseMachine(
  api: ApiContext,
  tasks: readonly DocumentedTask[],
  spec: TaskSpec,
  { bindsOn }: Request,
): Promise<NodeId | undefined> {
  const { peer } = api.driver;
  const group = groupOf(tasks, spec);
  const usual = presentMachine(peer.state(), group) ?? firstMachine(api, spec, group);
  const users = pathUsers(tasks.map((task) => task.spec)).find(({ specs }) => specs.some((one) => group.includes(one)));
  if (users === undefined) return usual;
  // Of machines that see the same files, as on a share, the first is taken.
  const surveyed = (await survey(api, spec.stack ?? '', users.paths)).toSorted(
    (a, b) => Number(b.id === usual) - Number(a.id === usual),
  );
  const { verdict, machine } = locateData(peer.state(), users, surveyed);
  if (bindsOn !== undefined && (verdict !== 'clear' || machine === undefined)) return findNode(peer, bindsOn);
  return verdict === 'unclear' ? presentMachine(peer.state(), group) : (machine?.id ?? usual);
}

/** Where the stack is deployed. If the group may not run there, as on a witness, the first machine by name on which it may. */
function firstMachine(
  { driver: { peer }, views, self }: ApiContext,
  spec: TaskSpec,
  group: readonly TaskSpec[],
): NodeId {
  const state = peer.state();
  const origin = views.originOf(spec) ?? self;
  const mayRun = (node: NodeId): boolean => {
    const facts = peer.facts().get(node);
    // A machine that is down has the benefit of the doubt.
    if (facts === undefined) return node === origin && state.peers.has(node);
    const allow = hostAccessOf(state, facts, granteeOf(spec))?.allow;
    const isAllowed = missingGrants(group.flatMap(requiredGrants), allow).length === 0;
    return isAllowed && !facts.witness && facts.runtimes.includes('docker') && hasDataOn(state, spec, node);
  };
  const byName = [...state.peers.values()].sort((a, b) => (a.name < b.name ? -1 : 1)).map(({ nodeId }) => nodeId);
  return [origin, ...byName].find(mayRun) ?? origin;
}
