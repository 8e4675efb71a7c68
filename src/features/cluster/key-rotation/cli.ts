import type { Command } from 'commander';
import { type ApiClient, resolveTarget } from '#client/api-client.ts';
import { readContexts, writeContexts } from '#client/contexts.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import type { CredentialKind, DataRotationView, RotationView } from './schemas.ts';

interface Options {
  readonly keyFile?: string;
  readonly dryRun?: boolean;
  readonly yes?: boolean;
  readonly format: string;
}

const ADVICE: Record<CredentialKind, string> = {
  'offsite-target': 'Change the storage credentials of off-site targets (task-org offsite update)',
  'tie-breaker': "Change the tie-breaker's credentials, and give it a new key (task-org cluster tie-breaker set)",
  git: 'Replace the deploy keys, tokens and SOPS keys of repositories (task-org git set NAME --new-key)',
  registry: 'Change registry logins (task-org secret ls)',
  secret: 'Change secrets (task-org secret create --replace)',
  'stack-secret': "Change projects' secrets in their files, and run task-org compose up",
  stack: 'Change passwords in the environment of stacks',
  task: 'Change passwords in the environment of tasks',
  webhook: 'Change the URLs, secrets, mail passwords and bot tokens of webhooks',
  certificate: 'Replace your own certificates',
  'acme-certificate':
    'Check that task-org domain ls shows new certificates; the old ones stay valid unless the CA revokes them',
  user: 'Change the passwords of users, which also signs out their devices (task-org user passwd)',
  'api-token': 'Replace API tokens, if they were saved or used on that machine',
};

/** Returns the next recovery key of the off-site targets, after making sure that `keyFile` holds that key. */
async function saveRecoveryKey(
  client: ApiClient,
  targets: readonly string[],
  keyFile: string,
  mark: string,
): Promise<string> {
  const keys = await import('#features/data/export/cli.ts');
  const present: Uint8Array[] = [];
  for (const name of targets) {
    const { recoveryKey } = await client.json<{ recoveryKey: string }>('POST', `/v1/offsite/${name}/access`);
    present.push(keys.parseRecoveryKey(recoveryKey));
  }
  // An interrupted rotation may have written the key file already.
  const saved = await keys.readKeyFile(keyFile);
  if (saved !== undefined && !(keys.hasMark(saved, mark) && keys.replaces(saved, present)))
    throw new TaskOrgError('refused', `--key-file ${keyFile} exists, and holds a key that is or was in use`, {
      hint: 'name a new file. To see whether an interrupted rotation has finished, add --dry-run',
    });
  const key = saved ?? keys.newRecoveryKey(mark, present);
  if (saved === undefined) await keys.writeKeyFile(keyFile, key);
  return keys.formatRecoveryKey(key);
}

/** Replaces the old CA in the saved contexts. The new CA is trusted because it came over a connection that the old CA verified. */
function trustInContexts(before: string | undefined, ca: string): void {
  const saved = before ? readContexts() : undefined;
  const outdated = saved?.contexts.filter((one) => one.ca === before) ?? [];
  if (saved === undefined || outdated.length === 0) return;
  writeContexts({ ...saved, contexts: saved.contexts.map((one) => (outdated.includes(one) ? { ...one, ca } : one)) });
  note(`The context ${outdated.map(({ name }) => name).join(', ')} now trusts the new CA.`);
}

const adviceFor = (credentials: RotationView['credentials']): string[] =>
  credentials.map(({ kind, names }) => `- ${ADVICE[kind]}: ${names.join(', ')}`);

function report({ credentials }: RotationView, isDryRun: boolean, keyFile: string | undefined): void {
  const lines = [
    isDryRun ? 'After a rotation:' : 'Next:',
    ...(keyFile === undefined
      ? []
      : [`- Keep ${keyFile} outside this building. It opens all off-site snapshots; the old key opens no new ones.`]),
    '- Give the new CA (task-org ca) to remote clients (task-org context update NAME --ca-file FILE) and to browsers of private names.',
    '- Give the next export into each existing directory a new --key-file.',
    '- Replace the cluster key file, if you join machines with one.',
    ...adviceFor(credentials),
  ];
  for (const line of lines) print(line);
}

/** Replaces what needs no step of the owner's, and lists the rest. The removal stands if that fails. */
export async function rotateAfterRemoval(client: ApiClient): Promise<void> {
  const view = await client.json<DataRotationView>('POST', '/v1/cluster/keys/rotate-data').catch(toTaskOrgError);
  if (view instanceof TaskOrgError) {
    note(`Error: the data key and the join tokens were not replaced: ${view.message}`);
    process.exitCode = 1;
  } else if (view.isReplaced) note('New backups and secrets get a new data key, and unused join tokens are revoked.');
  else note('Unused join tokens are revoked. The data key stays, because few rotations are left.');
  const { credentials = [] } =
    view instanceof TaskOrgError
      ? await client.get<RotationView>('/v1/cluster/keys').catch(() => ({ credentials: [] }))
      : view;
  const hasTargets = credentials.some(({ kind }) => kind === 'offsite-target');
  const lines = [
    'Unless its disk is erased, a removed machine knows more, which only you can change:',
    `- Replace the cluster's CA and the recovery keys: task-org cluster rotate-keys${hasTargets ? ' --key-file NEW-FILE' : ''}`,
    ...(hasTargets ? ['  Until then it can open new off-site snapshots, which hold the new data key.'] : []),
    '- Replace the cluster key file, if you join machines with one.',
    ...adviceFor(credentials.filter(({ kind }) => kind !== 'acme-certificate')),
  ];
  for (const line of lines) note(line);
}

async function rotate(client: ApiClient, options: Options, command: Command): Promise<void> {
  const { keyFile, dryRun, format } = options;
  let view = await client.get<RotationView>('/v1/cluster/keys');
  const targets = view.credentials.find(({ kind }) => kind === 'offsite-target')?.names ?? [];
  const needsFile = targets.length > 0;
  printWarnings(
    view.absent.map(
      (name) =>
        `${name} is not alive, and will get the new keys when it returns. If it is lost or stolen, first run: task-org node rm ${name}`,
    ),
  );
  if (dryRun) {
    const last = view.rotatedAt === null ? 'never' : new Date(view.rotatedAt).toISOString();
    note(`Last rotation: ${last}.${needsFile ? ' The next one needs --key-file with a new file.' : ''}`);
  } else {
    if (needsFile && (keyFile === undefined || keyFile === '-'))
      throw new TaskOrgError('invalid_input', `--key-file: a new recovery key is needed for ${targets.join(', ')}`, {
        hint: 'name a new file for it, such as --key-file new.key',
      });
    await confirm('Replace the keys? Remote clients and browsers of private names will need the new CA.', options.yes);
    const recoveryKey =
      needsFile && keyFile !== undefined
        ? await saveRecoveryKey(client, targets, keyFile, view.nextKeyMark)
        : undefined;
    view = await client
      .json<RotationView>('POST', '/v1/cluster/keys/rotate', { recoveryKey })
      .catch((error: unknown) => {
        if (needsFile) note(`Keep ${keyFile}: it opens every snapshot, whether or not the keys were replaced.`);
        note('To see whether the keys were replaced, run: task-org cluster rotate-keys --dry-run');
        throw error;
      });
    note('The keys are replaced, and unused join tokens are revoked. Tasks keep running.');
    if (!needsFile && keyFile !== undefined) note(`There is no off-site target, so ${keyFile} was not written.`);
    try {
      trustInContexts(resolveTarget(command.optsWithGlobals()).ca, view.ca);
    } catch (error) {
      printWarnings([`the context still has the old CA: ${toTaskOrgError(error).message}`]);
    }
  }
  if (format === 'json') print(JSON.stringify(view));
  else report(view, dryRun === true, needsFile ? keyFile : undefined);
}

export function rotateKeysCommand(cluster: Command): void {
  const command = cluster
    .command('rotate-keys')
    .description('replace the keys that a removed machine has, and list the credentials to change')
    .option('--key-file <file>', 'a new file, for the new recovery key of the off-site targets')
    .option('--dry-run', 'only show the last rotation and the credentials to change')
    .option('-y, --yes', 'do not ask for confirmation')
    .addOption(formatOption('table, or json'))
    .addHelpText('after', examples('task-org cluster rotate-keys', 'task-org cluster rotate-keys --key-file new.key'));
  clientAction(command, rotate);
}
