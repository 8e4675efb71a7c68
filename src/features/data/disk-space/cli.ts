import type { Command } from 'commander';
import { queryString } from '#client/query-string.ts';
import { emptyTrash, listTrash, showTrash } from '#features/data/trash/cli.ts';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples, formatOption, wideOption } from '#terminal/command.ts';
import { type Column, type Listing, print, printTable } from '#terminal/output.ts';
import type { MachineUsage } from './schemas.ts';
import { DATA_COLUMNS, MACHINE_COLUMNS, usageNotes } from './text.ts';

const columnsOf = <T>(cells: Record<string, (row: T) => string>): Column<T>[] =>
  Object.entries(cells).map(([heading, value]) => ({ title: heading.toUpperCase(), value }));

interface Flags {
  readonly verbose?: boolean;
  readonly format?: string;
  readonly emptyTrash?: string | true;
  readonly yes?: boolean;
}

export function dfCommand(program: Command): void {
  const command = wideOption(program.command('df [machine]'))
    .description("show what uses each machine's disk, and what is about to be freed")
    .option('-v, --verbose', 'also a row for each data set on each machine')
    .option('--empty-trash [name]', 'delete what is in the trash for good: everything, or one name or id')
    .option('-y, --yes', 'do not ask before the trash is emptied')
    .addOption(formatOption('table, or json (one machine a line)'))
    .addHelpText(
      'after',
      examples('task-org df', 'task-org df node2 -v', 'task-org df --format json', 'task-org df --empty-trash shop'),
    );
  clientAction(command, async (client, node: string | undefined, options: Flags) => {
    const { emptyTrash: which, yes } = options;
    if (which !== undefined && node !== undefined)
      throw new TaskOrgError('invalid_input', `the trash belongs to the whole cluster, and not to ${node}`, {
        hint: 'to delete one stack or task, write its name after --empty-trash',
      });
    if (which !== undefined) return await emptyTrash(client, which === true ? undefined : which, yes);
    const { items } = await client.get<Listing<MachineUsage>>(`/v1/disk-usage${queryString({ node })}`);
    if (options.format === 'json') {
      for (const item of items) print(JSON.stringify(item));
      return;
    }
    printTable(columnsOf<MachineUsage>({ Machine: ({ name }) => name, ...MACHINE_COLUMNS }), items);
    const sets = items.flatMap(({ name, usage }) => usage?.dataSets.map((set) => ({ ...set, name })) ?? []);
    if (options.verbose && sets.length > 0) {
      print('');
      printTable(
        columnsOf<(typeof sets)[number]>({ 'Data set': ({ id }) => id, Machine: ({ name }) => name, ...DATA_COLUMNS }),
        sets,
      );
    }
    print(['', ...usageNotes(items)].join('\n'));
    const trash = await listTrash(client);
    if (trash.length === 0) return;
    print('\nThe trash, which task-org restore NAME --trash brings back and task-org df --empty-trash deletes:');
    showTrash(trash, {});
  });
}
