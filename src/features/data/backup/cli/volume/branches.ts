import { createInterface } from 'node:readline';
import type { Command } from 'commander';
import { formatTime } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TreeChange } from '#ports/data-trees.ts';
import { describeDifference, describeLostWrites } from '#services/api/lost-writes-text.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import type { RemovalView } from '#services/api/schemas-trash.ts';
import { clientAction, examples, formatOption, listOptions } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { bytes, type Column, type ListOptions, note, print, printList, shortId } from '#terminal/output.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { backupColumns, listBackups, listVolumes } from '../backup/ls.ts';

const MARKS = { added: '+', removed: '-', changed: '~' } as const;

const BRANCH_COLUMNS: Column<BackupView>[] = [
  { title: 'DIFFERS', priority: 'high', value: ({ differs }) => (differs ? describeDifference(differs) : '') },
  { title: 'EXPIRES', value: ({ expiresAt }) => (expiresAt === undefined ? 'never' : formatTime(expiresAt)) },
];

export function branchCommands(volume: Command): void {
  const branches = listOptions(
    volume
      .command('branches [task]')
      .description('list lost writes, which a failover left behind, and the undo points of restores')
      .option('--seen', 'stop reporting these lost writes as a problem; nothing is deleted'),
  );
  branches.addHelpText('after', examples('task-org volume branches db', 'task-org volume branches db --seen'));
  clientAction(branches, async (client, task: string | undefined, options: ListOptions & { seen?: boolean }) => {
    if (options.seen && options.filter?.length)
      throw new TaskOrgError('invalid_input', '--seen takes no --filter', { hint: 'name a task instead' });
    // Read first, so that nothing is marked that the list does not show.
    const volumes = await listVolumes(client, task);
    const listing = await listBackups(client, task);
    const items = listing.items.filter((b) => b.kind === 'branch');
    printList({ ...listing, items }, [...backupColumns(options), ...BRANCH_COLUMNS], (b) => b.id, options);
    for (const { id, lostWrites } of volumes.items) {
      if (lostWrites === undefined) continue;
      const upTo = lostWrites.at(-1)?.index;
      if (options.seen) await client.json('POST', `/v1/volumes/${encodeURIComponent(id)}/seen`, { upTo });
      else if (options.quiet || options.format === 'json') continue;
      note(`${id}: ${describeLostWrites(lostWrites)}${options.seen ? '; marked as seen' : ''}`);
    }
  });

  const diff = volume
    .command('diff <task> [branch]')
    .description('compare a branch (default: the latest) with the newest backup')
    .addOption(formatOption('table, or json (one object a line)'));
  diff.addHelpText(
    'after',
    `${examples('task-org volume diff db', 'task-org volume diff db 4x7aqz2ldm3e')}\n\n+ only in the branch, - not in it, ~ different content`,
  );
  clientAction(diff, async (client, task: string, branch: string | undefined, options: { format?: string }) => {
    const latest = (await listBackups(client, task)).items.find((b) => b.kind === 'branch')?.id;
    const backup = branch ?? latest;
    if (backup === undefined)
      throw new TaskOrgError('not_found', `${task} has no branches`, { hint: `task-org backup ls ${task}` });
    const path = `/v1/volumes/${encodeURIComponent(task)}/changes?backup=${encodeURIComponent(backup)}`;
    for await (const line of createInterface({ input: await client.stream('GET', path) })) {
      if (line === '') continue;
      const { change, path: file, sizeBytes, wasBytes } = JSON.parse(line) as TreeChange;
      const size =
        change === 'changed' && wasBytes !== sizeBytes
          ? `${bytes(wasBytes)} -> ${bytes(sizeBytes)}`
          : bytes(change === 'removed' ? wasBytes : sizeBytes);
      print(options.format === 'json' ? line : `${MARKS[change]} ${file}  ${size}`);
    }
  });

  const discard = volume
    .command('discard <task> <branch...>')
    .description('move branches, or backups other than the newest, to the trash')
    .option('-y, --yes', 'do not ask');
  discard.addHelpText('after', examples('task-org volume discard db 4x7aqz2ldm3e'));
  clientAction(discard, async (client, task: string, ids: string[], options: { yes?: boolean }) => {
    await confirm(`Discard ${ids.length === 1 ? ids[0] : `${ids.length} states`} of ${task}?`, options.yes);
    const route = `/v1/volumes/${encodeURIComponent(task)}/discard`;
    const { trash } = await client.json<RemovalView>('POST', route, { backups: ids, keepManual: true });
    for (const id of ids) print(id);
    const { items } = await listBackups(client, task).catch(() => ({ items: [] }));
    const left = ids.flatMap((one) => items.find(({ id }) => id.endsWith(one) || id.startsWith(one)) ?? []);
    for (const { id, pinned } of left)
      note(
        pinned
          ? `${shortId(id)} stays as a manual backup, until task-org backup rm ${task} ${shortId(id)}`
          : `${shortId(id)} stays as a backup of the history`,
      );
    if (left.length < ids.length) noteDeletedData(trash, `that part of the history of ${task}`);
  });
}
