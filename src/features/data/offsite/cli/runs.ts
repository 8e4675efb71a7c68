import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import {
  addCredentialOptions,
  type ConnectionOptions,
  hasCredentialOptions,
  readCredentials,
} from '#terminal/connection-options.ts';
import { bytes, print, printWarnings } from '#terminal/output.ts';
import { showProgress } from '#terminal/progress.ts';
import type { RunKind } from '../model.ts';
import type { PruneBody, Queued, TargetView, VerifyBody } from '../schemas.ts';
import { type EndedRun, followRun } from './follow-run.ts';
import { chooseTarget, count, fetchAccess, targetPath } from './targets.ts';

// Commands that the cluster runs for a target, one at a time.

interface RunOptions {
  readonly detach?: boolean;
  readonly format: string;
}

const addRunOptions = (command: Command): Command =>
  command.option('-d, --detach', 'do not wait for the result').addOption(formatOption('table (plain text), or json'));

const report = ({ format }: RunOptions, value: object, text: string): void =>
  print(format === 'json' ? JSON.stringify(value) : text);

/** Undefined with `--detach`. Throws the error of a run that failed. */
export async function run(
  client: ApiClient,
  name: string,
  request: { readonly kind: RunKind; readonly body?: VerifyBody | PruneBody },
  options: RunOptions,
): Promise<EndedRun | undefined> {
  const queued = await client.json<Queued>('POST', `${targetPath(name)}/${request.kind}`, request.body);
  if (options.detach) return void report(options, queued, `${name}: queued; task-org offsite ls shows its progress`);
  const progress = showProgress(options.format === 'json');
  return followRun(client, name, queued.id, progress).finally(progress.end);
}

function failWith(problems: readonly string[], name: string, message: string, hint: string): void {
  if (problems.length > 0)
    throw new TaskOrgError('refused', message, {
      details: problems.map((one) => ({ path: name, message: one })),
      hint,
    });
}

export function nowCommand(offsite: Command): void {
  const command = addRunOptions(offsite.command('now [name]').description('back up to a target now'));
  command.addHelpText('after', examples('task-org offsite now', 'task-org offsite now cloud --detach'));
  clientAction(command, async (client, given: string | undefined, options: RunOptions) => {
    const name = await chooseTarget(client, given);
    const snapshot = (await run(client, name, { kind: 'backup' }, options))?.target.snapshot;
    if (snapshot === undefined) return;
    const { at, tasks, sizeBytes, sentBytes, gaps, problems } = snapshot;
    const id = new Date(at).toISOString();
    const summary = `${count(tasks, 'task')}, ${bytes(sizeBytes)} of data; ${bytes(sentBytes)} sent`;
    report(options, { id, ...snapshot }, `${name}: snapshot ${id}, ${summary}`);
    if (problems.length === 0) printWarnings(gaps.map(({ task, reason }) => `${task}: ${reason}`));
    failWith(problems, name, 'the snapshot is incomplete', 'fix the cause and run it again; only changes are sent');
  });
}

type PruneOptions = RunOptions & ConnectionOptions & { readonly yes?: boolean };

async function prune(client: ApiClient, name: string, body: PruneBody, options: PruneOptions): Promise<void> {
  const { settings } = await client.get<TargetView>(targetPath(name));
  if (settings.appendOnly || hasCredentialOptions(options))
    body.credentials = await readCredentials((await fetchAccess(client, name)).location, options);
  if (body.snapshots) await confirm(`Remove ${count(body.snapshots.length, 'snapshot')} from ${name}?`, options.yes);
  const removed = (await run(client, name, { kind: 'prune', body }, options))?.result.removed;
  if (removed !== undefined)
    report(
      options,
      removed,
      `${name}: ${count(removed.snapshots, 'snapshot')} removed, ${bytes(removed.freedBytes)} freed`,
    );
}

export function pruneCommand(offsite: Command): void {
  const command = offsite
    .command('prune [name]')
    .description('remove expired snapshots now; an append-only target needs credentials that can delete');
  addCredentialOptions(addRunOptions(command)).addHelpText(
    'after',
    examples('task-org offsite prune cloud --access-key-id ADMIN_ID --secret-key-file admin-secret.txt'),
  );
  clientAction(command, async (client, name: string | undefined, options: PruneOptions) =>
    prune(client, await chooseTarget(client, name), {}, options),
  );
}

export function forgetCommand(offsite: Command): void {
  const command = offsite
    .command('forget <name> <snapshot...>')
    .description('remove snapshots, and the data that only they need')
    .option('-y, --yes', 'do not ask for confirmation');
  addCredentialOptions(addRunOptions(command)).addHelpText(
    'after',
    examples('task-org offsite forget cloud 2026-05-31T08:00:04.512Z'),
  );
  clientAction(command, (client, name: string, snapshots: string[], options: PruneOptions) =>
    prune(client, name, { snapshots: [...new Set(snapshots)] }, options),
  );
}
