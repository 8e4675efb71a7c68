import { createInterface } from 'node:readline';
import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import type { TreeChange } from '#ports/data-trees.ts';
import type { RemovalView } from '#services/api/schemas-trash.ts';
import { clientAction, examples, formatOption, listOptions } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { bytes, type ListOptions, note, print, printList } from '#terminal/output.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { verifyOption } from '#terminal/verify-option.ts';
import { backupColumns, listBackups } from '../backup/ls.ts';
import { restoreFrom } from '../backup/restore.ts';

const MARKS = { added: '+', removed: '-', changed: '~' } as const;

export function branchCommands(volume: Command): void {
  const branches = listOptions(
    volume.command('branches [task]').description('list branches: data set aside by a failover or a restore'),
  );
  branches.addHelpText('after', examples('task-org volume branches db', 'task-org volume branches --format json'));
  clientAction(branches, async (client, task: string | undefined, options: ListOptions) => {
    const listing = await listBackups(client, task);
    const items = listing.items.filter((b) => b.kind === 'branch');
    printList({ ...listing, items }, backupColumns(options), (b) => b.id, options);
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

  const promote = volume
    .command('promote <task> <branch>', { hidden: true })
    .description('restore a task from a branch; its current data becomes a branch')
    .addOption(verifyOption())
    .option('-y, --yes', 'do not ask');
  promote.addHelpText('after', examples('task-org volume promote db 4x7aqz2ldm3e'));
  clientAction(promote, (client, task: string, branch: string, options: { yes?: boolean; verify?: boolean }) =>
    restoreFrom(client, task, branch, options),
  );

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
    const manual = ids.filter((one) => items.some((kept) => kept.pinned && kept.id.endsWith(one)));
    for (const id of manual) note(`${id} stays as a manual backup, until task-org backup rm ${task} ${id}`);
    if (manual.length < ids.length) noteDeletedData(trash, `that part of the history of ${task}`);
  });
}
