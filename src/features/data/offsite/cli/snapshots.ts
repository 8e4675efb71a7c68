import { type Command, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import { age, bytes, type Column, type ListOptions, note, printList, printWarnings } from '#terminal/output.ts';
import {
  addSourceOptions,
  type SourceFlags,
  listSnapshots,
  SNAPSHOT_COLUMNS,
  snapshotRow,
  throwIfDamaged,
} from '#features/data/export/cli.ts';
import type { Listed, Manifest } from '#features/data/export/client.ts';
import { withSource } from './source.ts';
import { chooseTarget } from './targets.ts';

interface Options extends ListOptions, SourceFlags {
  readonly contents?: boolean;
  readonly verify?: boolean;
}

export function snapshotsCommand(offsite: Command): void {
  const command = offsite
    .command('snapshots [target]')
    .description("list a target's snapshots, by its name, or by its URL without a cluster or a key")
    .option('--contents', 'list what the newest snapshot holds, or the one that --at chooses')
    .addOption(new Option('--verify', 'see task-org verify --from').conflicts('contents').hideHelp());
  addSourceOptions(listOptions(command)).addHelpText(
    'after',
    examples(
      'task-org offsite snapshots',
      'task-org offsite snapshots cloud --contents --at 3d',
      'task-org offsite snapshots s3://backups/home --endpoint https://s3.example.org',
    ),
  );
  clientAction(command, async (client, target: string | undefined, options: Options) => {
    if ((options.at ?? options.cluster) !== undefined && !options.contents)
      throw new TaskOrgError(
        'invalid_input',
        `${options.at ? '--at' : '--cluster'} chooses the snapshot for --contents`,
        { hint: 'add --contents' },
      );
    const from = await chooseTarget(client, target);
    if (options.contents)
      return withSource(client, from, options, async ({ at, manifest, warnings }) => {
        note(`Snapshot ${new Date(at).toISOString()} of cluster ${manifest.clusterId}`);
        printWarnings([...warnings, ...(manifest.lacks ?? [])]);
        printList({ items: contentsOf(manifest) }, CONTENT_COLUMNS, ({ name }) => name, options);
      });
    await showSnapshots(client, from, options);
  });
}

export async function showSnapshots(client: ApiClient, from: string, options: Options): Promise<void> {
  const { clusterOf, ignoreDamaged, openLocation, openRepository } = await import('#features/data/export/client.ts');
  const { openTarget } = await import('../client.ts');
  const { store, key } = await openLocation(client, from, options, openTarget);
  try {
    const repository = openRepository(store, new AbortController().signal);
    const header = await repository.header().catch(ignoreDamaged);
    const found = await listSnapshots(repository, key, options);
    if (found.sound.length + found.broken.length === 0 && header === undefined)
      throw new TaskOrgError('not_found', `${store.label} holds no backups`, {
        hint: 'check the path, and that a disk is mounted on this machine',
      });
    printSnapshots(found, (snapshot) => clusterOf(snapshot, header, key), options);
    throwIfDamaged(
      found,
      'some snapshots cannot be read',
      'task-org offsite now sends again what the cluster still has, and offsite forget removes a damaged snapshot',
    );
  } finally {
    await store.close();
  }
}

function printSnapshots(
  { sound, lacking }: Listed,
  clusterOf: (snapshot: Listed['sound'][number]) => string | undefined,
  options: ListOptions,
): void {
  const items = sound.map((snapshot) => {
    const { at, isIncomplete = false } = snapshot.about;
    const row = { id: new Date(at).toISOString(), ...snapshotRow(snapshot.about, clusterOf(snapshot)) };
    return { ...row, isIncomplete, ...(lacking && { isDamaged: lacking.has(snapshot.name) }) };
  });
  const columns: Column<(typeof items)[number]>[] = [
    { title: 'SNAPSHOT', value: ({ id }) => id },
    ...SNAPSHOT_COLUMNS,
    {
      title: 'NOTE',
      priority: 'high',
      value: ({ isIncomplete, isDamaged }) => (isDamaged ? 'DAMAGED' : isIncomplete ? 'incomplete' : ''),
    },
  ];
  printList({ items }, columns, ({ id }) => id, options);
}

interface ContentRow {
  readonly kind: 'task' | 'data' | 'image';
  readonly name: string;
  readonly stack: string | null;
  readonly files: number | null;
  readonly sizeBytes: number | null;
  /** Of the oldest replica's data. */
  readonly dataAt: number | null;
}

const CONTENT_COLUMNS: Column<ContentRow>[] = [
  { title: 'KIND', value: ({ kind }) => kind },
  { title: 'NAME', priority: 'key', value: ({ name }) => name, width: 60 },
  { title: 'STACK', value: ({ stack }) => stack ?? '' },
  { title: 'FILES', value: ({ files }) => String(files ?? '') },
  { title: 'SIZE', value: ({ sizeBytes }) => (sizeBytes === null ? '' : bytes(sizeBytes)) },
  { title: 'BACKED UP', value: ({ dataAt }) => age(dataAt) },
];

const sum = (numbers: readonly number[]): number => numbers.reduce((total, n) => total + n, 0);

function contentsOf({ tasks, keptData = [], images }: Manifest): ContentRow[] {
  const none = { stack: null, files: null, sizeBytes: null, dataAt: null };
  const totals = (data: Manifest['tasks'][number]['data']): Partial<ContentRow> =>
    data.length === 0
      ? {}
      : {
          files: sum(data.map(({ files }) => files)),
          sizeBytes: sum(data.map(({ sizeBytes }) => sizeBytes)),
          dataAt: Math.min(...data.map(({ at }) => at)),
        };
  return [
    ...tasks.map(({ name, document: { stack }, data }): ContentRow => {
      return { kind: 'task', name, ...none, ...(typeof stack === 'string' && { stack }), ...totals(data) };
    }),
    ...keptData.map(({ name, data }): ContentRow => ({ kind: 'data', name, ...none, ...totals(data) })),
    ...images.map(({ name, layers }): ContentRow => {
      return { kind: 'image', name, ...none, sizeBytes: sum(layers.map(({ sizeBytes }) => sizeBytes)) };
    }),
  ];
}
