import { Argument, type Command, Option } from 'commander';
import { LIMITS } from '#model/limits.ts';
import { TIER_NAMES } from '#model/retention.ts';
import { quoteWord } from '#model/shell-words.ts';
import { type BackupPolicy, HISTORIES } from '#model/task-spec.ts';
import type { ChangeView, TaskDetail } from '#services/api/schemas.ts';
import { clientAction, examples, whole } from '#terminal/command.ts';
import { fetchHistoryLoss, warnAndAsk, YES_TO_LOSS } from '#terminal/history-loss.ts';
import { type KeepOption, keepOption } from '#terminal/keep-option.ts';
import { print, printWarnings } from '#terminal/output.ts';

interface Flags {
  readonly every?: string;
  readonly copies?: number;
  readonly history?: string;
  readonly keep?: KeepOption;
  readonly powerCutWait?: string;
  readonly before?: string;
  readonly after?: string;
  readonly what?: string;
  readonly yes?: boolean;
}

function describe(policy: BackupPolicy): string {
  const { everyMs, copies, history, keep, tiers, powerCutWaitMs, before, after, what } = policy;
  const words = [
    `every ${everyMs / 1000} s`,
    history === undefined ? `copies ${copies}` : `history ${history}`,
    `keep ${keep}`,
    ...TIER_NAMES.flatMap((name) => (tiers?.[name] ? [`${name} ${tiers[name]}`] : [])),
    ...(powerCutWaitMs === undefined ? [] : [`power-cut wait ${powerCutWaitMs / 1000} s`]),
    ...(what === undefined ? [] : [`what: ${what.join(' and ')}`]),
    ...(before.length === 0 ? [] : [`before: ${before.map(quoteWord).join(' ')}`]),
    ...(after.length === 0 ? [] : [`after: ${after.map(quoteWord).join(' ')}`]),
  ];
  return words.join(', ');
}

export function policyCommand(backup: Command): void {
  const command = backup
    .command('policy <task>')
    .description("show or change a task's backup policy, without a restart")
    .addArgument(new Argument('[off]', 'stop taking backups; existing ones are kept').choices(['off']))
    .option('--every <duration>', 'from the end of one backup to the start of the next, 500ms to 1d')
    .option('--copies <n>', 'machines that hold them besides the one it runs on', whole(1, 7))
    .addOption(
      new Option('--history <where>', 'where the backups of a replicated volume are stored').choices(HISTORIES),
    )
    .option(
      '--keep <n|tiers>',
      'only the newest n, tiered (the default), or e.g. last=5,minutely=10,hourly=24,daily=7,weekly=4',
      keepOption(LIMITS.backupsPerSet),
    )
    .option(
      '--power-cut-wait <duration>',
      'wait for the machine with the newest data after a site-wide power cut (2m by default)',
    )
    .option('--before <command>', 'run in the task before each backup, to flush a database, say')
    .option('--after <command>', 'run in the task after each backup')
    .option(
      '--what <part>',
      'volumes, layer (also what a container changed in its own files) or memory (also its memory)',
    )
    .option('-y, --yes', YES_TO_LOSS);
  command.addHelpText(
    'after',
    examples(
      'task-org backup policy db',
      'task-org backup policy db --every 5s --copies 3',
      'task-org backup policy db --what layer',
      'task-org backup policy db off',
    ),
  );
  clientAction(
    command,
    async (
      client,
      task: string,
      off: string | undefined,
      { every, copies, history, keep, powerCutWait, before, after, what, yes }: Flags,
    ) => {
      const path = `/v1/tasks/${encodeURIComponent(task)}`;
      const asked = Object.entries({
        every,
        copies,
        history,
        keep,
        powerCutWait,
        before,
        after,
        what: what?.split(','),
      }).filter(([, value]) => value !== undefined);
      if (off !== undefined || asked.length > 0) {
        const body = { backup: off ?? Object.fromEntries(asked) };
        const losses = await fetchHistoryLoss(client, body, task);
        await warnAndAsk(losses ?? [], `Change the policy of ${task}?`, yes);
        const { warnings = [] } = await client.json<ChangeView>('PUT', `${path}/backup`, body);
        if (losses === undefined) printWarnings(warnings);
      }
      const { name, spec } = await client.get<TaskDetail>(path);
      const policy = (spec as { readonly backup?: BackupPolicy }).backup;
      print(`${name}: ${policy === undefined ? 'off' : describe(policy)}`);
    },
  );
}
