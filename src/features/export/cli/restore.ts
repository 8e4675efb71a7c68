import { resolve } from 'node:path';
import type { Command } from 'commander';
import type { ApiClient } from '../../../client/api-client.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { clientAction, examples, formatOption } from '../../../terminal/command.ts';
import { bytes, note, print } from '../../../terminal/output.ts';
import { showProgress } from '../../../terminal/progress.ts';
import type { FeatureRestores } from '../../restore.ts';

interface Options {
  readonly from: string;
  readonly key?: string;
  readonly keyFile?: string;
  readonly at?: string;
  readonly only?: readonly string[];
  readonly format: string;
}

/** `cluster restore`: rebuilds a lost cluster's tasks and data on new machines. */
export function restoreCommand(cluster: Command, loadRestores: () => Promise<FeatureRestores>): void {
  const command = cluster
    .command('restore')
    .description('restore tasks, data, settings and images from an export (task-org backup export)')
    .requiredOption('--from <dir>', 'directory of the export')
    .option('--key-file <file>', 'file with its recovery key; -: standard input')
    .option('--key <key>', 'the recovery key itself; other users of this machine may see it')
    .option('--at <time>', 'the last export at or before this time, e.g. 2026-05-31T08:00Z (default: the newest)')
    .option('--only <task...>', 'these tasks alone, and no settings')
    .addOption(formatOption('table (plain text), or json (one task a line)'));
  command.addHelpText(
    'after',
    examples(
      'task-org cluster restore --from /mnt/usb/cluster --key-file cluster.key',
      'task-org cluster restore --from /mnt/usb/cluster --key-file cluster.key --only db web',
      'task-org cluster restore --from /mnt/usb/cluster --key-file - --at 2026-05-31',
    ),
  );
  clientAction(command, async (client, options: Options) => restore(client, options, await loadRestores()));
}

async function restore(client: ApiClient, options: Options, features: FeatureRestores): Promise<void> {
  const { from, only = [], format } = options;
  const { restoreExport } = await import('../restore-export.ts');
  const key = await keyOf(options);
  const progress = showProgress(format === 'json');
  const at = options.at === undefined ? undefined : timeOf(options.at);
  const done = await restoreExport(client, { dir: resolve(from), at, only, key }, progress, features).finally(
    progress.end,
  );
  for (const task of done.tasks) {
    const { name, state, sizeBytes } = task;
    if (format === 'json') print(JSON.stringify(task));
    else if (state === 'there') print(`${name}: restored before, left as it is`);
    else if (state !== 'failed')
      print(
        `${name}: ${state === 'running' ? 'started' : 'stopped, as it was'}${sizeBytes > 0 ? `, ${bytes(sizeBytes)}` : ''}`,
      );
  }
  const failed = done.tasks.filter(({ state }) => state === 'failed');
  const problems = [
    ...failed.map(({ name, error }) => ({ path: name, message: error })),
    ...done.problems.map((message) => ({ path: 'restore', message })),
  ];
  if (problems.length > 0)
    throw new TaskOrgError('refused', `not everything was restored as of ${new Date(done.at).toISOString()}`, {
      details: problems,
      hint: 'fix it, then the same command again: it resumes',
    });
  if (format !== 'json') note(`as of ${new Date(done.at).toISOString()}; task-org ps shows how they start`);
}

async function keyOf({ key, keyFile }: Options): Promise<Uint8Array> {
  const { parseRecoveryKey } = await import('../recovery-key.ts');
  const { readKeyFile } = await import('./recovery-key-file.ts');
  if (key !== undefined) return parseRecoveryKey(key);
  const found = keyFile === undefined ? undefined : await readKeyFile(keyFile === '-' ? '/dev/stdin' : keyFile);
  if (found !== undefined) return found;
  throw new TaskOrgError(
    'invalid_input',
    keyFile === undefined
      ? 'the recovery key is required: --key-file FILE, or --key KEY'
      : `there is no file ${keyFile}`,
    { hint: 'it was shown, or written to a file, when the export was made first' },
  );
}

/** A date without a time means the end of that day. */
function timeOf(text: string): number {
  const at = Date.parse(/^\d{4}-\d{2}-\d{2}$/.test(text) ? `${text}T23:59:59.999Z` : text);
  if (Number.isNaN(at))
    throw new TaskOrgError('invalid_input', `--at ${text}: expected a time such as 2026-05-31T08:00Z`, {
      hint: 'task-org backup exports DIR lists them',
    });
  return at;
}
