import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { tasksOfStack } from '#client/stack-tasks.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { DrillView } from '#services/api/schemas-data.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { bytes, type Column, note, printList } from '#terminal/output.ts';
import { listVolumes } from './backup/ls.ts';

const seconds = (ms: number): string => (ms === 0 ? '-' : `${(ms / 1000).toFixed(1)} s`);

const COLUMNS: readonly Column<DrillView>[] = [
  { title: 'TASK', value: (d) => d.set },
  { title: 'DRILL', value: (d) => (d.ok ? 'passed' : 'FAILED') },
  { title: 'ON', value: (d) => d.node },
  { title: 'DATA', value: (d) => bytes(d.sizeBytes) },
  { title: 'RESTORED IN', value: (d) => seconds(d.restoreMs) },
  { title: 'WELL AFTER', value: (d) => seconds(d.startMs) },
  { title: 'ERROR', value: (d) => d.error },
];

async function setsToDrill(
  client: ApiClient,
  task: string | undefined,
  stack: string | undefined,
): Promise<readonly { id: string }[]> {
  if (task !== undefined && stack === undefined) return (await listVolumes(client, task)).items;
  if (task !== undefined || stack === undefined)
    throw new TaskOrgError('invalid_input', 'expected either a task, or --stack', { hint: 'task-org drill --help' });
  const tasks = await tasksOfStack(client, stack);
  const skipped = tasks.filter(({ data, group }) => data === null || group !== undefined);
  if (skipped.length === tasks.length) throw new TaskOrgError('refused', `no task of stack ${stack} has backups`);
  if (skipped.length > 0)
    note(`not drilled, without backups of their own: ${skipped.map(({ name }) => name).join(', ')}`);
  return tasks
    .filter((one) => !skipped.includes(one))
    .flatMap(({ name, slots }) => slots.map(({ slot }) => ({ id: `${name}.${slot}` })));
}

/** A drill has no network, so a service may have failed only because it needs another. */
async function pointToStackCheck(
  client: ApiClient,
  task: string | undefined,
  stack: string | undefined,
): Promise<void> {
  const route = `/v1/tasks/${encodeURIComponent(task?.replace(/\.\d+$/, '') ?? '')}`;
  const name = stack ?? (await client.get<TaskView>(route).catch(() => undefined))?.stack;
  if (name) note(`A drill starts each service alone. If they need each other, run task-org try ${name} --check`);
}

export function drillCommand(program: Command): void {
  const command = program
    .command('drill [task]')
    .description(
      'prove that a task would come back: start a temporary replica from its newest backup on another machine',
    )
    .option('--stack <name>', 'every task of this stack that has backups, one after the other')
    .option('--on <node>', 'machine to use (default: where the task would fail over)')
    .addOption(formatOption('table, or json (one object a line)'));
  command.addHelpText(
    'after',
    `
The task goes on undisturbed. The replica reaches nothing and nobody: it has a network of its own, publishes no
port, and all of it is removed afterwards. It passes when its health check does; without one it has to stay up
for 3 seconds, or, where restart is "no", to end with exit code 0.
For services that need each other, task-org try STACK --check starts the whole stack from its backups.
${examples('task-org drill db', 'task-org drill db --on node3', 'task-org drill web.1 --format json')}`,
  );
  clientAction(
    command,
    async (
      client,
      task: string | undefined,
      { on, format, stack }: { on?: string; format?: string; stack?: string },
    ) => {
      const items = await setsToDrill(client, task, stack);
      const done: DrillView[] = [];
      try {
        for (const { id } of items)
          done.push(
            await client.json('POST', `/v1/volumes/${encodeURIComponent(id)}/drill`, on === undefined ? {} : { on }),
          );
      } finally {
        if (done.length > 0) printList({ items: done }, COLUMNS, (d) => d.set, format === undefined ? {} : { format });
      }
      const failed = done.filter((d) => !d.ok).length;
      if (failed === 0) return;
      await pointToStackCheck(client, task, stack);
      throw new TaskOrgError('refused', `${failed} of ${done.length} would not have come back`, {
        hint: `task-org backup verify ${task ?? 'TASK'} says whether it is the data`,
      });
    },
  );
}
