import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { drainWarning } from '#features/cluster/capacity/client.ts';
import { CHAIN_LABEL } from '#features/compute/chains/model.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { NodeView, TaskDetail, TaskView } from '#services/api/schemas.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { MOVE_TIMEOUT_S, moveAll, type RunningReplica, runningReplicas } from '#terminal/move.ts';
import { type Listing, print, printWarnings } from '#terminal/output.ts';
import { wholeSeconds } from '#terminal/time-options.ts';

const pathOf = (node: string): string => `/v1/nodes/${encodeURIComponent(node)}`;

export function drainCommand(node: Command): void {
  const drain = node
    .command('drain <node...>')
    .description('move all tasks off a machine and stop scheduling on it; waits for tasks with data')
    .option('-d, --detach', 'do not wait, and copy no data ahead: the master moves what can be moved')
    .option('--timeout <duration>', 'maximum wait for each move', wholeSeconds(1), MOVE_TIMEOUT_S)
    .addHelpText('after', examples('task-org node drain node2', 'task-org node drain --detach node2 node3'));
  clientAction(drain, async (client, nodes: string[], options: { detach?: boolean; timeout: number }) => {
    for (const name of nodes) {
      const warning = await drainWarning(client, (await client.get<NodeView>(pathOf(name))).name);
      if (warning !== undefined) printWarnings([warning]);
      if (options.detach !== true) await moveData(client, name, options.timeout);
      await client.json('POST', `${pathOf(name)}/drain`);
      print(name);
    }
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

/** Backed up or not. A chain's handler keeps no data, and its chain places it again after the drain. */
async function hasData(client: ApiClient, { id, data, slots, imageVolumes = [] }: TaskView): Promise<boolean> {
  if (data !== null || slots.some(({ containerData }) => containerData)) return true;
  const { volumes, labels } = (await client.get<TaskDetail>(`/v1/tasks/${id}`)).spec as TaskSpec;
  return labels[CHAIN_LABEL] === undefined && volumes.length + imageVolumes.length > 0;
}

/** Before the machine counts as drained: a task whose data cannot go along can then go on there. */
export async function moveData(client: ApiClient, node: string, timeout: number): Promise<void> {
  const { id, name } = await client.get<NodeView>(pathOf(node));
  // A peer of an earlier release has no such route.
  await client.get(`${pathOf(node)}/drain`).catch(ignoreNotFound);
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
