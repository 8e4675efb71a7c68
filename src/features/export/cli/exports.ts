import { resolve } from 'node:path';
import type { Command } from 'commander';
import { TaskOrgError } from '../../../model/errors.ts';
import { clientAction, examples, listOptions } from '../../../terminal/command.ts';
import { age, bytes, type ListOptions, printList } from '../../../terminal/output.ts';

type Options = ListOptions & { readonly verify?: boolean; readonly keyFile?: string };

interface ExportRow {
  readonly at: number;
  readonly tasks: number;
  readonly images: number;
  readonly sizeBytes: number;
  readonly clusterId: string | null;
  /** Empty unless `--verify` has read the export. */
  readonly state: string;
}

export function exportsCommand(backup: Command): void {
  const command = listOptions(
    backup
      .command('exports <dir>')
      .description('list the exports in a directory; no cluster and no key is needed')
      .option('--verify', 'read all of them again; what is damaged is copied again by the next export')
      .option('--key-file <file>', 'the recovery key, so that --verify names the tasks that damage affects'),
  );
  command.addHelpText(
    'after',
    examples('task-org backup exports /mnt/usb/cluster', 'task-org backup exports /mnt/usb/cluster --verify'),
  );
  clientAction(command, (_client, dir: string, options: Options) => listExports(dir, options));
}

async function listExports(dir: string, options: Options): Promise<void> {
  const { clusterOf, directoryStore, ignoreDamaged, listSnapshots, openRepository, throwIfDamaged } = await import(
    '../client.ts'
  );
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
  const items = sound.map((snapshot): ExportRow => {
    const { at, tasks, images, sizeBytes } = snapshot.about;
    const clusterId = clusterOf(snapshot, header, key) ?? null;
    return { at, tasks, images, sizeBytes, clusterId, state: stateOf(snapshot.name) };
  });
  printList(
    { items },
    [
      { title: 'EXPORT', value: (row) => new Date(row.at).toISOString() },
      { title: 'AGE', value: (row) => age(row.at) },
      { title: 'TASKS', value: (row) => String(row.tasks) },
      { title: 'IMAGES', priority: 'low', value: (row) => String(row.images) },
      { title: 'SIZE', value: (row) => bytes(row.sizeBytes) },
      { title: 'CLUSTER', value: (row) => row.clusterId ?? '', width: 13 },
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
