import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode } from '#model/errors.ts';
import { describeVolumeSize } from '#services/api/copies-text.ts';
import type { VolumeView } from '#services/api/schemas-data.ts';
import type { NamedVolume } from '#services/api/schemas-named-volumes.ts';
import { describeMounts, storedWith } from '#services/api/volume-text.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import { findVolume } from '#terminal/named-volume.ts';
import { age, bytes, type Column, type Listing, type ListOptions, print, printList } from '#terminal/output.ts';
import { copiesOf, listVolumes } from '../backup/ls.ts';
import { SEED_PATTERN } from '#model/task-spec.ts';

const trial = (at: number | null, error: string): string => (error === '' ? age(at) : `FAILED ${age(at)}`);

/** The age of the check that finished longest ago, and the progress of those that are under way. */
function checked({ checks = [] }: VolumeView): string {
  const times = checks.map(({ finishedAt }) => finishedAt ?? 0);
  const running = checks.flatMap(({ kind, percent }) => (percent === undefined ? [] : `${kind} ${percent}%`));
  const last = times.length === 0 ? '' : times.includes(0) ? 'not yet' : age(Math.min(...times));
  return running.length === 0 ? last : `${last} (${running.join(', ')})`;
}

/** What a feature that keeps further copies of a volume adds to its row. */
export interface VolumeListHook {
  /** Shown if any row has a value. */
  readonly column: Column<VolumeView>;
  losesNothing(volume: VolumeView): boolean;
  problems(volume: VolumeView): string[];
}

/** A volume, with the fields of the data set that stores it. */
type Row = VolumeView & NamedVolume;

/** Uploaded project files have no volume of their own. */
const uploadOf = ({ id, filesOf }: VolumeView): NamedVolume => ({
  name: filesOf ? `${filesOf.label} of ${filesOf.task}` : id,
  ref: id,
  set: id,
  path: '',
  mounts: [],
  dangling: filesOf === undefined,
});

/** `only`: a task, a data set, a stack or a volume. */
async function listRows(client: ApiClient, only: string | undefined, withUploads: boolean): Promise<Listing<Row>> {
  const { items: named } = await client.get<Listing<NamedVolume>>('/v1/named-volumes');
  const isNamed = ({ name, ref, stack, mounts }: NamedVolume): boolean =>
    [name, ref, stack, ...mounts.map(({ task }) => task)].includes(only);
  const sets = await listVolumes(client, undefined);
  const ofTask =
    only === undefined
      ? sets
      : await listVolumes(client, only).catch((error: unknown) => {
          if (hasCode(error, 'not_found') && named.some(isNamed)) return { items: [] };
          throw error;
        });
  const chosen = new Set(ofTask.items.map(({ id }) => id));
  const bySet = Map.groupBy(named, ({ set }) => set);
  const items = sets.items.flatMap((set) => {
    const isUpload = new RegExp(SEED_PATTERN).test(set.task) && (withUploads || only !== undefined);
    const volumes = isUpload ? [uploadOf(set)] : (bySet.get(set.id) ?? []);
    return volumes.filter((one) => chosen.has(set.id) || isNamed(one)).map((one) => ({ ...set, ...one }));
  });
  return { ...sets, items };
}

function sizeOf(row: Row, all: readonly Row[]): string {
  const others = storedWith(row, all);
  return describeVolumeSize(row, bytes) + (others > 0 ? ` with ${others} more` : '');
}

export function lsCommand(volume: Command, hook: VolumeListHook): void {
  const errorOf = (v: VolumeView): string => [...hook.problems(v), v.error].filter((one) => one !== '').join('; ');
  const ls = listOptions(
    volume
      .command('ls [task]')
      .usage('[options] [STACK | TASK]')
      .description('list volumes, also unused ones; all, or those of a task or a stack')
      .option('-a, --all', 'also list uploaded project files'),
  );
  ls.addHelpText(
    'after',
    examples('task-org volume ls', 'task-org volume ls shop', 'task-org volume ls -q --filter dangling=true'),
  );
  clientAction(ls, async (client, task: string | undefined, options: ListOptions & { all?: true }) => {
    const listing = await listRows(client, task, options.all === true);
    const isFirst = (row: Row): boolean => listing.items.find(({ ref }) => ref === row.ref) === row;
    printList<Row>(
      options.quiet && !options.filter?.length ? { items: listing.items.filter(isFirst) } : listing,
      [
        { title: 'NAME', value: (v) => v.name, width: 56 },
        {
          title: 'USED BY',
          priority: 'high',
          value: (v) => describeMounts(v).join(',') || (v.filesOf?.task ?? `(unused, in ${v.stack ?? v.task})`),
          width: 48,
        },
        {
          title: 'NODE',
          value: (v) =>
            v.node ??
            v.hostPath?.node ??
            (new RegExp(SEED_PATTERN).test(v.task) ? '(uploaded files)' : v.removed ? '(task removed)' : '-'),
          width: 24,
        },
        { title: 'SIZE', value: (v) => sizeOf(v, listing.items) },
        ...(listing.items.some(hook.column.value) ? [{ ...hook.column, priority: 'high' as const }] : []),
        {
          title: 'RECOVERY POINT',
          priority: 'high',
          value: (v) => (hook.losesNothing(v) ? 'now' : age(v.recoveryPointAt) || 'none'),
        },
        { title: 'COPIES', priority: 'high', value: (v) => (v.history === 'offsite' ? 'off-site' : copiesOf(v)) },
        { title: 'BRANCHES', priority: 'low', value: (v) => String(v.branches) },
        {
          title: 'VERIFIED',
          priority: 'low',
          value: (v) => trial(v.verifiedAt, v.verifiedError || (v.comparedError ?? '')),
        },
        ...(listing.items.some(checked) ? [{ title: 'CHECKED', value: checked }] : []),
        { title: 'TRIED', priority: 'low', value: (v) => trial(v.drilledAt, v.drilledError) },
        { title: 'ERROR', value: errorOf, width: 48 },
      ],
      (v) => v.ref,
      options,
    );
  });

  const inspect = volume
    .command('inspect <task...>')
    .usage('[options] <VOLUME | TASK>...')
    .description('show details of volumes as JSON');
  inspect.addHelpText('after', examples('task-org volume inspect shop_db', 'task-org volume inspect web.1'));
  clientAction(inspect, async (client, tasks: string[]) => {
    const views = await Promise.all(
      tasks.map(async (name) => {
        const named = await findVolume(client, name);
        return { ...(await client.get<object>(`/v1/volumes/${encodeURIComponent(named?.set ?? name)}`)), ...named };
      }),
    );
    print(JSON.stringify(views, null, 2));
  });
}
