import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { clientAction, examples, forEachName } from '#terminal/command.ts';
import {
  addCredentialOptions,
  type ConnectionOptions,
  hasCredentialOptions,
  readCredentials,
} from '#terminal/connection-options.ts';
import { warnAndAsk, YES_TO_LOSS } from '#terminal/history-loss.ts';
import { note, print } from '#terminal/output.ts';
import { formatRecoveryKey, parseRecoveryKey, readKeyFile, writeKeyFile } from '#features/data/export/cli.ts';
import { removalWarnings, retentionWarnings } from '../core/history-loss.ts';
import type { TargetView, UpdateBody } from '../schemas.ts';
import { restoreInstructions } from './recovery-key.ts';
import { addSettingsOptions, describeSettings, settingsBody } from './settings.ts';
import { chooseTarget, fetchAccess, targetPath } from './targets.ts';

export function updateCommand(offsite: Command): void {
  const command = offsite.command('update [name]').description("change a target's settings or credentials");
  addCredentialOptions(addSettingsOptions(command))
    .option('--no-append-only', 'remove expired snapshots again')
    .option('--images', 'include images again')
    .option('--no-node', 'let any machine reach the target')
    .option('-y, --yes', YES_TO_LOSS)
    .addHelpText(
      'after',
      examples(
        'task-org offsite update cloud --schedule 6h --keep daily=14,monthly=6 --bwlimit 2m',
        'task-org offsite update cloud --access-key-id ID --secret-key-file secret.txt',
      ),
    );
  clientAction(command, async (client, given: string | undefined, options: ConnectionOptions & { yes?: boolean }) => {
    const body: UpdateBody = settingsBody(command);
    if (Object.keys(body).length === 0 && !hasCredentialOptions(options))
      throw new TaskOrgError('invalid_input', 'expected a setting or credentials to change', {
        hint: 'task-org offsite update --help lists them, and task-org offsite inspect shows the current settings',
      });
    const name = await chooseTarget(client, given);
    if (body.keep !== undefined || body.appendOnly === false)
      await warnAndAsk(await expiryWarnings(client, name, body), `Change ${name}?`, options.yes);
    if (hasCredentialOptions(options))
      body.credentials = await readCredentials((await fetchAccess(client, name)).location, options);
    print(`${name}: ${describeSettings(await client.json<TargetView>('PATCH', targetPath(name), body))}`);
  });
}

/** Counts the snapshots that would expire, if this machine can read the target. */
async function expiryWarnings(client: ApiClient, name: string, body: UpdateBody): Promise<string[]> {
  // The change itself reports any mistake.
  const after = await client
    .json<TargetView>('PATCH', targetPath(name), { ...body, dryRun: true })
    .catch(() => undefined);
  if (after?.warnings === undefined) return [];
  const { settings } = await client.get<TargetView>(targetPath(name));
  const snapshots = await (await import('../client.ts')).ownSnapshots(client, name).catch(() => []);
  if (snapshots.length === 0) return after.snapshot ? after.warnings : [];
  return retentionWarnings(name, settings, after.settings, { snapshots, now: Date.now() });
}

export function rmCommand(offsite: Command): void {
  const command = offsite
    .command('rm <name...>')
    .description('stop backing up to targets; their snapshots stay')
    .option('-y, --yes', YES_TO_LOSS)
    .addHelpText('after', examples('task-org offsite rm cloud'));
  clientAction(command, (client, names: string[], { yes }: { yes?: boolean }) =>
    forEachName(names, async (name) => {
      // A target from before a restore of the cluster is known only to the removal.
      const target = await client.get<TargetView>(targetPath(name)).catch(ignoreNotFound);
      if (target !== undefined) await warnAndAsk(removalWarnings(target, Date.now()), `Remove ${name}?`, yes);
      const { url } = await client.json<TargetView>('DELETE', targetPath(name));
      print(name);
      note(`The snapshots stay at ${url}. Keep the recovery key for as long as you need them.`);
    }),
  );
}

export function keyCommand(offsite: Command): void {
  const command = offsite
    .command('key [name]')
    .description("write a target's recovery key again")
    .requiredOption('--key-file <file>', 'a new file, or - for standard output')
    .addHelpText('after', examples('task-org offsite key cloud --key-file home.key'));
  clientAction(command, async (client, name: string | undefined, { keyFile }: { readonly keyFile: string }) => {
    const { location, credentials = {}, recoveryKey } = await fetchAccess(client, await chooseTarget(client, name));
    if (keyFile === '-') return print(recoveryKey);
    const present = await readKeyFile(keyFile);
    if (present === undefined) await writeKeyFile(keyFile, parseRecoveryKey(recoveryKey));
    else if (formatRecoveryKey(present) !== recoveryKey)
      throw new TaskOrgError('refused', `--key-file ${keyFile} holds another recovery key`, {
        hint: 'name a new file; that key may open other backups',
      });
    const files = { keyFile, ...('password' in credentials && { passwordFile: 'PASSWORD_FILE' }) };
    print(`${keyFile} holds the recovery key.\n\n${restoreInstructions(location, files)}`);
  });
}
