import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import type { RestoreView, VolumeDetail } from '#services/api/schemas-data.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, print, printWarnings, shortId } from '#terminal/output.ts';
import { readPointInTime } from '#terminal/point-in-time.ts';
import { awaitData, noteCost, type RestoreOptions, stateBefore } from '#terminal/replaced-data.ts';
import { verifyOption } from '#terminal/verify-option.ts';
import { backupAt, backupById, describeBackup, type Moment } from './select.ts';
import { restoreStack } from './stack.ts';

/** Returns the line with the command that undoes the restore. */
function printRestored(id: string, done: RestoreView): string | undefined {
  print(`${id} ${shortId(done.backup)}`);
  printWarnings(done.warnings ?? []);
  if (done.former === null) return undefined;
  const [before, former] = [stateBefore(done.warnings), shortId(done.former)];
  const line =
    done.into === undefined
      ? `the ${before} is undo point ${former}; back to it: task-org volume promote ${id} ${former}`
      : `its volumes are in ${done.into}; back to the ${before}: task-org backup restore ${done.into} ${former}`;
  note(line);
  return line;
}

/** Restores a task from a backup or branch, after explaining the consequences and asking for confirmation. */
export async function restoreFrom(
  client: ApiClient,
  task: string,
  backup: string | Moment | undefined,
  { yes, dryRun, verify, report }: RestoreOptions,
): Promise<void> {
  const path = `/v1/volumes/${encodeURIComponent(task)}`;
  const volume = await client.get<VolumeDetail>(path);
  const { id, node } = volume;
  const chosen = typeof backup === 'object' ? backupAt(volume, backup.atMs, backup.timeOf) : backupById(volume, backup);
  note(`${id} continues from ${describeBackup(chosen)}.`);
  const kept = volume.replication?.hasLostData
    ? 'the damaged copies stay on their disks, and get no undo point'
    : `the current data is kept as ${UNDO_POINT_TEXT}`;
  note(`Later writes are not in it; ${kept}.`);
  if (node !== null) note(`It runs on ${node}: it is stopped for this, and started again.`);
  await noteCost(client, [chosen], verify);
  if (dryRun) return;
  await confirm('Go on?', yes);
  const done = await client.json<RestoreView>('POST', `${path}/restore`, { backup: chosen.id, stop: true });
  const { former, warnings = [], into: set = id } = done;
  const items = [{ set, backup: done.backup, ...(former !== null && { former }) }];
  await awaitData(client, items, report === undefined ? printRestored(id, done) : report({ items, warnings }));
}

export function restoreCommand(backup: Command): void {
  const command = backup
    .command('restore [task] [backup...]', { hidden: true })
    .description('restore a task from a backup (default: the newest); its current data is kept as an undo point')
    .option(
      '--at <time>',
      'the last backup at or before this: an age (10m) or a time (2026-05-31T08:00, local unless it has a zone); a date alone is the end of that local day',
    )
    .option(
      '--stack <name>',
      'every data set of this Compose project, all or none; takes backup ids in place of a task',
    )
    .addOption(verifyOption())
    .option('-y, --yes', 'do not ask');
  command.addHelpText(
    'after',
    examples(
      'task-org backup restore db',
      'task-org backup restore db 4x7aqz2ldm3e --yes',
      'task-org backup restore db --at 10m',
      'task-org backup restore db.1',
      'task-org backup restore --stack shop --at 1h',
    ),
  );
  type Flags = { at?: string; yes?: boolean; verify?: boolean; stack?: string };
  clientAction(command, async (client, task: string | undefined, ids: string[], { at, yes, verify, stack }: Flags) => {
    const atMs = at === undefined ? undefined : await readPointInTime(at);
    if (stack !== undefined)
      return await restoreStack(
        client,
        stack,
        { ids: task === undefined ? [] : [task, ...ids], atMs },
        { yes, verify },
      );
    if (task === undefined || ids.length > 1)
      throw new TaskOrgError('invalid_input', 'give a task and at most one backup id, or --stack NAME');
    if (ids.length > 0 && atMs !== undefined)
      throw new TaskOrgError('invalid_input', 'give either a backup id or --at, not both');
    return await restoreFrom(client, task, atMs === undefined ? ids[0] : { atMs }, { yes, verify });
  });
}
