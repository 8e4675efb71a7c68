import type { Command } from 'commander';
import { describeVolumeSize } from '#services/api/copies-text.ts';
import type { VolumeView } from '#services/api/schemas-data.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import { age, bytes, type Column, type ListOptions, print, printList } from '#terminal/output.ts';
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

export function lsCommand(volume: Command, hook: VolumeListHook): void {
  const errorOf = (v: VolumeView): string => [...hook.problems(v), v.error].filter((one) => one !== '').join('; ');
  const ls = listOptions(volume.command('ls [task]').description('list the data of tasks, also of removed ones'));
  ls.addHelpText(
    'after',
    examples('task-org volume ls', 'task-org volume ls --filter removed=true', 'task-org volume ls -q'),
  );
  clientAction(ls, async (client, task: string | undefined, options: ListOptions) => {
    const listing = await listVolumes(client, task);
    printList(
      listing,
      [
        { title: 'DATA OF', value: (v) => v.id, width: 56 },
        {
          title: 'VOLUMES',
          priority: 'low',
          value: (v) =>
            v.filesOf
              ? `${v.filesOf.label} of ${v.filesOf.task}`
              : (v.hostPath?.path ?? v.volumes.map((m) => `${m.name}:${m.path}`).join(',')),
          width: 36,
        },
        {
          title: 'NODE',
          value: (v) =>
            v.node ??
            v.hostPath?.node ??
            (new RegExp(SEED_PATTERN).test(v.task) ? '(uploaded files)' : v.removed ? '(task removed)' : '-'),
          width: 24,
        },
        { title: 'SIZE', value: (v) => describeVolumeSize(v, bytes) },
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
        { title: 'DRILLED', priority: 'low', value: (v) => trial(v.drilledAt, v.drilledError) },
        { title: 'ERROR', value: errorOf, width: 48 },
      ],
      (v) => v.id,
      options,
    );
  });

  const inspect = volume.command('inspect <task...>').description('show details of volumes as JSON');
  inspect.addHelpText('after', examples('task-org volume inspect db', 'task-org volume inspect web.1'));
  clientAction(inspect, async (client, tasks: string[]) => {
    const views = await Promise.all(tasks.map((t) => client.get(`/v1/volumes/${encodeURIComponent(t)}`)));
    print(JSON.stringify(views, null, 2));
  });
}
