import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { getWithRetry } from '#client/wait.ts';
import { drainWarning } from '#features/cluster/capacity/client.ts';
import { CHAIN_LABEL } from '#features/compute/chains/model.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { shortList } from '#model/short-list.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { NodeView, TaskDetail, TaskView } from '#services/api/schemas.ts';
import { clientAction, examples } from '#terminal/command.ts';
import {
  MOVE_TIMEOUT_S,
  moveAll,
  nameOf,
  PLACING_MS,
  type RunningReplica,
  runningReplicas,
  whyItWaits,
} from '#terminal/move.ts';
import { type Listing, print, printWarnings } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import { wholeSeconds } from '#terminal/time-options.ts';

const POLL_MS = 200;
const NAMES_SHOWN = 5;

const pathOf = (node: string): string => `/v1/nodes/${encodeURIComponent(node)}`;

export function drainCommand(node: Command): void {
  const drain = node
    .command('drain <node...>')
    .description('move all tasks off a machine and stop scheduling on it; waits until they have left')
    .option('-d, --detach', 'do not wait, and copy no data ahead: the master moves what can be moved')
    .option('--timeout <duration>', 'maximum wait for each move', wholeSeconds(1), MOVE_TIMEOUT_S)
    .addHelpText('after', examples('task-org node drain node2', 'task-org node drain --detach node2 node3'));
  clientAction(drain, async (client, nodes: string[], options: { detach?: boolean; timeout: number }) => {
    const ids: string[] = [];
    for (const name of nodes) {
      const node = await client.get<NodeView>(pathOf(name));
      const warning = await drainWarning(client, node.name);
      if (warning !== undefined) printWarnings([warning]);
      if (options.detach !== true) await moveData(client, name, options.timeout);
      await client.json('POST', `${pathOf(name)}/drain`);
      print(name);
      // Nothing runs on a machine that is down, whatever waits for it.
      if (node.status === 'alive') ids.push(node.id);
    }
    if (options.detach !== true) await untilEmpty(client, ids, options.timeout);
  });
  const undrain = node
    .command('undrain <node...>')
    .description('resume scheduling on a machine')
    .addHelpText('after', examples('task-org node undrain node2'));
  clientAction(undrain, async (client, nodes: string[]) => {
    for (const name of nodes) {
      await client.json('POST', `${pathOf(name)}/undrain`);
      print(name);
    }
  });
}

/**
 * Waits for the master to move the replicas without data. Throws refused if it finds no machine for those that are left, and
 * timeout if none of them leaves for `timeout` seconds.
 */
async function untilEmpty(client: ApiClient, nodeIds: readonly string[], timeout: number): Promise<void> {
  for (const poll = new Poll(POLL_MS, timeout * 1000); ; await poll.pause()) {
    const { items } = await getWithRetry<Listing<TaskView>>(client, '/v1/tasks', Infinity, undefined);
    const left = runningReplicas(items).filter(({ nodeId }) => nodeId !== null && nodeIds.includes(nodeId));
    if (left[0] === undefined) return;
    const places = left.map(({ task, slot, node }) => `${nameOf(task, slot)} on ${node}`);
    if (poll.isNew(places.join())) poll.restart();
    const names = shortList(places, NAMES_SHOWN);
    const hint = `the drain goes on; task-org why ${left[0].task.name} says what is in the way`;
    if (poll.isOverdue) throw new TaskOrgError('timeout', `still running: ${names}`, { hint });
    if (poll.elapsedMs > PLACING_MS && (await isStranded(client, left)))
      throw new TaskOrgError('refused', `no other machine takes ${names}`, { hint });
  }
}

/** Whether the master has failed to place each of them. */
async function isStranded(client: ApiClient, replicas: readonly RunningReplica[]): Promise<boolean> {
  for (const { task, slot } of replicas) {
    const detail = await client.get<TaskDetail>(`/v1/tasks/${task.id}`).catch(ignoreNotFound);
    if (detail === undefined || (await whyItWaits(client, detail, slot)) === undefined) return false;
  }
  return true;
}

/** Backed up or not. A chain's handler keeps no data, and its chain places it again after the drain. */
async function hasData(client: ApiClient, { id, data, slots, imageVolumes = [] }: TaskView): Promise<boolean> {
  if (data !== null || slots.some(({ containerData }) => containerData)) return true;
  const { volumes, labels } = (await client.get<TaskDetail>(`/v1/tasks/${id}`)).spec as TaskSpec;
  return labels[CHAIN_LABEL] === undefined && volumes.length + imageVolumes.length > 0;
}

/** Before the machine counts as drained: a task whose data cannot go along can then go on there. */
export async function moveData(client: ApiClient, node: string, timeout: number): Promise<void> {
  const { id, name } = await client.get<NodeView>(pathOf(node));
  // Throws if an operation conflicts with a drain.
  await client.get(`${pathOf(node)}/drain`);
  const { items } = await client.get<Listing<TaskView>>('/v1/tasks');
  const replicas: RunningReplica[] = [];
  for (const replica of runningReplicas(items))
    if (replica.nodeId === id && (await hasData(client, replica.task))) replicas.push(replica);
  const failed = await moveAll(client, replicas, { timeout });
  if (failed > 0)
    throw new TaskOrgError(
      'refused',
      `${name} is not drained: ${failed} of ${replicas.length} replicas with data did not move`,
      {
        hint: `fix that and try again, or drain it all the same: task-org node drain --detach ${name}`,
      },
    );
}
