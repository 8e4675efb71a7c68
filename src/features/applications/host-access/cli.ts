import { type Command, Option } from 'commander';
import { GRANT_FORMS } from '#model/host-access.ts';
import { clientAction, examples, formatOption, listOptions } from '#terminal/command.ts';
import { type ListOptions, print, printList, printWarnings } from '#terminal/output.ts';
import { changeAllowLists, readAllowLists } from './client.ts';
import { describeUser } from './text.ts';

interface ChangeOptions {
  readonly all?: boolean;
  readonly node?: string;
  readonly stack?: string;
  readonly task?: string;
  readonly format: string;
}

const SOURCES = { configuration: 'its configuration', machine: 'task-org allow', all: 'task-org allow --all' };
const ADD_HELP = `\nEntries: ${GRANT_FORMS}\n${examples(
  'task-org allow --stack plex /srv/media:ro',
  'task-org allow --all --task clock host-network cap:SYS_TIME',
  'task-org allow --node node2 /mnt/usb',
)}`;

function changeCommand(command: Command, action: 'add' | 'remove'): void {
  command
    .argument('<entries...>')
    .option('--all', 'on all machines that have not opted out, including those that are down or join later')
    .addOption(new Option('--node <node>', 'on that machine instead of this one').conflicts('all'))
    .option('--stack <name>', 'only for this stack, instead of every task')
    .addOption(new Option('--task <name>', 'only for this task, which belongs to no stack').conflicts('stack'))
    .addOption(formatOption('table, or json'));
  clientAction(command, async (client, entries: string[], { format, ...where }: ChangeOptions) => {
    const { all = false, node, stack, task } = where;
    const result = await changeAllowLists(client, action, {
      entries,
      all,
      ...(node !== undefined && { node }),
      ...(stack !== undefined && { stack }),
      ...(task !== undefined && { task }),
    });
    const whom = (stack ?? task) === undefined ? '' : ` for ${describeUser(result)}`;
    const done = `${action === 'add' ? 'allowed on' : 'removed from'} ${result.node ?? 'all machines'}${whom}`;
    print(format === 'json' ? JSON.stringify(result) : `${done}: ${result.entries.join(', ')}`);
    printWarnings(result.warnings);
  });
}

function listCommand(command: Command): void {
  clientAction(listOptions(command), async (client, options: ListOptions) => {
    const machines = await readAllowLists(client);
    // Every row has every field, so that a filter on one works in any cluster.
    const items = machines.flatMap(({ name, entries }) =>
      entries.map((entry) => ({ node: name, stack: undefined, task: undefined, ...entry })),
    );
    printList(
      { items },
      [
        { title: 'NODE', value: ({ node }) => node },
        { title: 'ENTRY', priority: 'key', value: ({ entry }) => entry },
        { title: 'SOURCE', value: ({ source, isIgnored }) => SOURCES[source] + (isIgnored ? ' (opted out)' : '') },
        { title: 'FOR', value: describeUser },
      ],
      ({ entry }) => entry,
      options,
    );
    const silent = machines.filter(({ hasReported }) => !hasReported);
    printWarnings(silent.map(({ name }) => `${name} has not reported its configuration, and may have opted out`));
  });
}

export function allowCommands(program: Command): void {
  const allow = program
    .command('allow')
    .description('let containers use paths and privileges of machines; "add" may be left out')
    .addHelpText('after', ADD_HELP);
  const add = allow.command('add', { isDefault: true }).description("add entries to this machine's allow-list");
  changeCommand(add.addHelpText('after', ADD_HELP), 'add');
  const ls = allow.command('ls').alias('list').description('list the entries of every machine, with their source');
  listCommand(ls.addHelpText('after', examples('task-org allow ls', 'task-org allow ls --filter stack=plex')));
  const rm = allow.command('rm').alias('remove').description('remove entries that were added; running containers stay');
  changeCommand(rm.addHelpText('after', examples('task-org allow rm --all --stack plex host-network')), 'remove');
}
