import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { tasksOfStack } from '#client/stack-tasks.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeView, TaskView } from '#services/api/schemas.ts';
import { clientAction, examples, whole } from '#terminal/command.ts';
import { MOVE_TIMEOUT_S, type MoveOptions, move, moveAll, nameOf, runningReplicas } from '#terminal/move.ts';
import { type Listing, print } from '#terminal/output.ts';
import { wholeSeconds } from '#terminal/time-options.ts';

interface Options extends MoveOptions {
  readonly slot?: number;
  readonly job?: string;
  readonly stack?: string;
}

export function migrateCommand(program: Command): void {
  const command = program
    .command('migrate [task...]')
    .description('move running tasks to another machine, with all their data')
    .option('--to <node>', 'target machine (default: chosen by the scheduler)')
    .option('--slot <n>', 'which replica (default: the first)', whole(0))
    .option('--job <name>', 'all running replicas of all tasks of this job, one after the other')
    .option('--stack <name>', 'the same for all tasks of this stack')
    .option('--memory', 'move memory too (CRIU); restarts the task where that is not possible')
    .option('--without-data', 'also tasks with backup: off, whose volumes stay behind')
    .option('--timeout <duration>', 'maximum wait for each move', wholeSeconds(1), MOVE_TIMEOUT_S);
  command.addHelpText(
    'after',
    examples(
      'task-org migrate redis --to node3',
      'task-org migrate web db',
      'task-org migrate game --memory',
      'task-org migrate --job shop --to node3',
    ),
  );
  clientAction(command, async (client, tasks: string[], options: Options) => {
    const { job, stack, slot } = options;
    if (
      [job, stack, tasks[0]].filter((one) => one !== undefined).length !== 1 ||
      (tasks.length === 0 && slot !== undefined)
    )
      throw new TaskOrgError('invalid_input', 'expected either tasks (and --slot), or --job, or --stack', {
        hint: 'task-org migrate --help',
      });
    if (stack !== undefined) await migrateAll(client, `stack ${stack}`, await tasksOfStack(client, stack), options);
    else if (job === undefined) for (const task of tasks) await move(client, task, slot ?? 0, options);
    else await migrateJob(client, job, options);
  });
}

async function migrateJob(client: ApiClient, job: string, options: Options): Promise<void> {
  const { items } = await client.get<Listing<TaskView>>('/v1/tasks');
  const ofJob = items.filter((t) => t.job === job);
  if (ofJob.length === 0)
    throw new TaskOrgError('not_found', `no task is of job ${job}`, {
      hint: 'task-org ps -a --format json shows jobs',
    });
  await migrateAll(client, `job ${job}`, ofJob, options);
}

/** Continues after a failed move, and reports it at the end. Members of a group follow their owner; global tasks stay. */
async function migrateAll(
  client: ApiClient,
  what: string,
  tasks: readonly TaskView[],
  options: Options,
): Promise<void> {
  const { to } = options;
  const target = to === undefined ? null : (await client.get<NodeView>(`/v1/nodes/${encodeURIComponent(to)}`)).id;
  const running = runningReplicas(
    tasks.filter(({ group, mode }) => mode !== 'global' && !tasks.some(({ name }) => name === group)),
  );
  for (const { task, slot, nodeId, node } of running)
    if (nodeId === target) print(`${nameOf(task, slot)}: runs on ${node} already`);
  const elsewhere = running.filter(({ nodeId }) => nodeId !== target);
  const failed = await moveAll(client, elsewhere, options);
  if (running.length === 0) throw new TaskOrgError('refused', `nothing of ${what} that could move runs now`);
  if (failed > 0) throw new TaskOrgError('refused', `${failed} of ${running.length} replicas of ${what} did not move`);
}
