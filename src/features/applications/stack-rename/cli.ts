import type { Command } from 'commander';
import { clientAction, examples } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { untilRestarted } from '#terminal/stopped-dependencies.ts';
import type { RenameView } from './model.ts';

const START_MS = 10 * 60_000;

export function renameCommand(compose: Command, projectName: () => Promise<string>): void {
  const command = compose
    .command('rename <name>')
    .description('give the stack another name, with its data and history')
    .option('-y, --yes', 'do not ask');
  command.addHelpText('after', examples('task-org compose rename store', 'task-org compose -p shop rename store'));
  clientAction(command, async (client, to: string, options: { yes?: boolean }) => {
    const from = await projectName();
    const route = `/v1/stacks/${encodeURIComponent(from)}/rename`;
    const plan = await client.json<RenameView>('POST', route, { to, dryRun: true });
    printWarnings(plan.warnings);
    if (plan.tasks.length > 0) note('Its services stop, and start in new containers, as after down and up.');
    await confirm(`Rename ${from} to ${to}?`, options.yes);
    const { tasks } = await client.json<RenameView>('POST', route, { to });
    print(`${from} is now called ${to}`);
    note(`In its folder, set name: ${to} in the Compose file, or rename the folder.`);
    for (const task of tasks) await untilRestarted(client, task, { timeoutMs: START_MS, onProgress: note });
  });
}
