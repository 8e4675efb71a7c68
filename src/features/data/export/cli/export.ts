import { dirname, resolve } from 'node:path';
import type { Command } from 'commander';
import { type ApiClient, resolveTarget } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { describeBackups } from '#model/history-loss.ts';
import { clientAction, examples, formatOption, whole } from '#terminal/command.ts';
import { warnAndAsk, YES_TO_LOSS } from '#terminal/history-loss.ts';
import { bytes, note, print } from '#terminal/output.ts';
import { showProgress } from '#terminal/progress.ts';
import { formatRecoveryKey } from '../recovery-key.ts';
import { exportsCommand } from './exports.ts';
import { readKeyFile, writeKeyFile } from './recovery-key-file.ts';

// The export code is imported on demand, so that it does not slow the start of other commands.

interface Options {
  readonly all?: boolean;
  readonly stack?: string;
  readonly to: string;
  readonly keep: number;
  readonly keyFile?: string;
  readonly withoutImages?: boolean;
  readonly yes?: boolean;
  readonly format: string;
}

const KEPT = 7;

export function exportCommands(backup: Command): void {
  const command = backup
    .command('export [task]')
    .description('export tasks, data, settings and images to a directory, encrypted and incrementally')
    .requiredOption('--to <dir>', 'a directory of its own, on a disk that the cluster does not need')
    .option('--all', 'every task, and the settings')
    .option('--stack <name>', 'every task of this stack')
    .option('--keep <n>', 'number of exports to keep', whole(1, 10_000), KEPT)
    .option('--key-file <file>', 'recovery key file; created if missing')
    .option('--without-images', 'do not export images')
    .option('-y, --yes', YES_TO_LOSS)
    .addOption(formatOption('table (plain text), or json'));
  command.addHelpText(
    'after',
    examples(
      'task-org backup export --all --to /mnt/usb/cluster --key-file ~/cluster.key',
      'task-org backup export --all --to /mnt/usb/cluster    # again: what has changed since',
      'task-org backup export db --to /mnt/usb/cluster    # takes its place among the others',
      'task-org verify --from /mnt/usb/cluster',
      'task-org cluster restore --from /mnt/usb/cluster --key-file ~/cluster.key',
    ),
  );
  clientAction(command, exportTasks);
  exportsCommand(backup);
}

async function exportTasks(
  client: ApiClient,
  task: string | undefined,
  options: Options,
  command: Command,
): Promise<void> {
  if ([task, options.stack, options.all].filter((one) => one !== undefined).length !== 1)
    throw new TaskOrgError('invalid_input', 'expected the name of a task, or --all, or --stack', {
      hint: 'task-org backup export --all --to DIR',
    });
  const { exportToDirectory } = await import('../export-to-directory.ts');
  const { to, keep, keyFile, withoutImages, format } = options;
  const given = keyFile === undefined ? undefined : await readKeyFile(keyFile);
  const progress = showProgress(format === 'json');
  const onKey = async (key: Uint8Array, isNew: boolean): Promise<void> => {
    if (keyFile !== undefined) {
      if (given === undefined) await writeKeyFile(keyFile, key);
      if (given === undefined && isNew) note(`Wrote a new recovery key to ${keyFile}. Keep it away from this disk.`);
    } else if (isNew) {
      note(`Recovery key: ${formatRecoveryKey(key)}`);
      note('Keep it away from this disk. Once the cluster is lost, nobody can read the export without it.');
    }
  };
  const { host } = resolveTarget(command.optsWithGlobals());
  const done = await exportToDirectory(client, {
    ...{ dir: resolve(to), task, stack: options.stack, keep, images: withoutImages !== true, key: given },
    // A peer's socket is in its data directory.
    dataDir: host.startsWith('unix:') ? dirname(host.slice('unix:'.length)) : undefined,
    progress,
    savesKey: keyFile !== undefined,
    onKey,
    onSurplus: (exports) => {
      const warning = `with --keep ${keep}, this deletes ${describeBackups(exports, Date.now(), 'export')}; to keep them, give --keep ${keep + exports.count}`;
      return warnAndAsk([warning], 'Export, and delete those?', options.yes);
    },
  }).finally(progress.end);
  if (format === 'json') print(JSON.stringify(done));
  else
    print(
      `${done.tasks} task${done.tasks === 1 ? '' : 's'}, ${done.images} image${done.images === 1 ? '' : 's'}, ${bytes(done.sizeBytes)} of data; ${bytes(done.copiedBytes)} copied to ${to}`,
    );
  if (done.leftOut.length > 0) note(`Without the data of ${done.leftOut.join(', ')}.`);
  if (done.problems.length === 0) return;
  throw new TaskOrgError('refused', 'the export is made, but not all of it is as of now', {
    details: done.problems.map((message) => ({ path: 'export', message })),
    hint: 'fix it, then the same again: only what has changed is copied',
  });
}
