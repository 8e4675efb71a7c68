import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import type { ChangeView, TaskView } from '#services/api/schemas.ts';
import type { RemovalView } from '#services/api/schemas-trash.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { note, print, printError, printWarnings } from '#terminal/output.ts';

/** stop, start, restart, rm: each takes several tasks, goes on after an error, and says with its exit code. */
export function changeCommands(program: Command): void {
  const verbs = [
    ['stop', 'stop tasks, and wait for their last backups; records and volumes stay'],
    ['start', 'run stopped tasks again'],
    ['restart', 'stop and start tasks where they are'],
  ] as const;
  for (const [verb, what] of verbs) {
    const command = program.command(`${verb} <task...>`).description(what);
    command.addHelpText('after', examples(`task-org ${verb} web`));
    clientAction(command, (client, tasks: string[]) =>
      each(tasks, (t) => client.json<ChangeView>('POST', `/v1/tasks/${encodeURIComponent(t)}/${verb}`)),
    );
  }
  const rm = program
    .command('rm <task...>')
    .description('remove tasks; their data stays, and the next task of that name finds it')
    .option('-f, --force', 'remove running tasks too')
    .option('-v, --volumes', 'also delete their data and backups, which stay in the trash for 7 days');
  rm.addHelpText(
    'after',
    examples('task-org rm web', 'task-org rm -f --volumes web', 'task-org rm -f $(task-org ps -aq)'),
  );
  clientAction(rm, (client, tasks: string[], options: { force?: boolean; volumes?: boolean }) =>
    each(tasks, async (t) => {
      const { name, data } = await client.get<TaskView>(`/v1/tasks/${encodeURIComponent(t)}`);
      const query = new URLSearchParams();
      if (options.force) query.set('force', 'true');
      if (options.volumes) query.set('volumes', 'true');
      const change = await client.json<RemovalView>('DELETE', `/v1/tasks/${encodeURIComponent(t)}?${query}`);
      if (change.isIncomplete) process.exitCode = 1;
      if (data !== null && options.volumes !== true)
        note(`the data of ${name} is kept; to remove it too: task-org volume rm ${name}`);
      else if (data !== null || change.trash !== undefined) noteDeletedData(change.trash);
      return change;
    }),
  );
}

async function each(tasks: readonly string[], act: (task: string) => Promise<ChangeView>): Promise<void> {
  let failed = 0;
  for (const task of tasks) {
    try {
      printWarnings((await act(task)).warnings ?? []);
      print(task);
    } catch (error) {
      if (tasks.length === 1) throw error;
      printError(error);
      failed += 1;
    }
  }
  if (failed > 0) throw new TaskOrgError('refused', `${failed} of ${tasks.length} were not changed`);
}
