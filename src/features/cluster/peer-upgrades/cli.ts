import { existsSync } from 'node:fs';
import type { Command } from 'commander';
import { ApiClient, resolveTarget } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { GlobalOptions } from '#terminal/command.ts';
import { note } from '#terminal/output.ts';

export interface UpgradeOptions {
  readonly file: string;
  readonly timeout: number;
  readonly format: string;
  readonly status?: boolean;
  readonly cancel?: boolean;
}

export const UPGRADE_EXAMPLES = ['task-org cluster upgrade ./release', 'task-org cluster upgrade --status'];
/** The options of the form over SSH. */
const SSH_OPTIONS = ['file', 'sshConfig', 'release'];

/** Adds the form without SSH to `cluster upgrade`. `overSsh` runs the other. */
export function addReleaseForm<Options extends UpgradeOptions>(
  command: Command,
  overSsh: (options: Options) => Promise<void>,
): void {
  command
    .argument('[release]', 'directory, file or base URL of a release, to upgrade every member without SSH')
    .option('--status', 'show the latest upgrade without SSH')
    .option('--cancel', 'cancel that upgrade; the remaining machines keep their release')
    .option('-y, --yes', 'go on although the upgrade closes ports')
    .action(async (source: string | undefined, options: Options) => {
      const forms = [source, options.status, options.cancel].filter((one) => one !== undefined).length;
      if (forms === 0 && !existsSync(options.file))
        note('to upgrade without SSH, name a release: task-org cluster upgrade RELEASE');
      if (forms === 0) return await overSsh(options);
      if (forms > 1 || SSH_OPTIONS.some((name) => command.getOptionValueSource(name) === 'cli'))
        throw new TaskOrgError('invalid_input', 'give only one of RELEASE, --status, --cancel and the options for SSH');
      const client = new ApiClient(resolveTarget(command.optsWithGlobals<GlobalOptions>()));
      await (await import('./upgrade-command.ts')).upgradeCommand(client, source, options);
    });
}
