import { resolve } from 'node:path';
import { type Command, Option } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import { type ListOptions, printList } from '#terminal/output.ts';
import { listSnapshots, SNAPSHOT_COLUMNS, type SnapshotRow, snapshotRow, throwIfDamaged } from './verify.ts';

type ExportsOptions = ListOptions & { readonly verify?: boolean; readonly keyFile?: string };

export function exportsCommand(backup: Command): void {
  const command = listOptions(
    backup
      .command('exports <dir>')
      .description('list the exports in a directory; no cluster and no key is needed')
      .addOption(new Option('--verify', 'see task-org verify --from').hideHelp())
      .addOption(new Option('--key-file <file>', 'see task-org verify --from').hideHelp()),
  );
  command.addHelpText('after', examples('task-org backup exports /mnt/usb/cluster'));
  clientAction(command, (_client, dir: string, options: ExportsOptions) => listExports(dir, options));
}

async function listExports(dir: string, options: ExportsOptions): Promise<void> {
  const { clusterOf, directoryStore, ignoreDamaged, openRepository } = await import('../client.ts');
  const key = await (await import('../source.ts')).keyOf(options);
  const repository = openRepository(directoryStore(resolve(dir)), new AbortController().signal);
  const header = await repository.header().catch(ignoreDamaged);
  const listed = await listSnapshots(repository, key, options);
  const { sound, broken } = listed;
  if (sound.length + broken.length === 0) throw new TaskOrgError('not_found', `${dir} holds no export`);
  const stateOf = (name: string): string => {
    const lacking = listed.lacking?.get(name);
    return lacking === undefined ? (options.verify ? 'sound' : '') : `DAMAGED: ${lacking} not whole`;
  };
  const items = sound.map((one) => ({
    ...snapshotRow(one.about, clusterOf(one, header, key)),
    state: stateOf(one.name),
  }));
  printList<SnapshotRow & { readonly state: string }>(
    { items },
    [
      { title: 'EXPORT', value: (row) => new Date(row.at).toISOString() },
      ...SNAPSHOT_COLUMNS,
      { title: 'STATE', width: Infinity, priority: 'high', value: (row) => row.state },
    ],
    (row) => new Date(row.at).toISOString(),
    options,
  );
  throwIfDamaged(
    listed,
    `not all of ${dir} can be restored`,
    'the next export copies what the cluster still has; older ones stay as they are',
  );
}
