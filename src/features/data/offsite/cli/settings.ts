import { type Command, InvalidArgumentError } from 'commander';
import { formatBytes, formatDuration } from '#model/human-units.ts';
import { keepOption } from '#terminal/keep-option.ts';
import type { SettingsBody, TargetView } from '../schemas.ts';

interface SettingsOptions extends Omit<SettingsBody, 'node'> {
  /** False for `--no-node`. */
  readonly node?: string | false;
}

/** The peer checks the values and supplies the defaults. */
export const addSettingsOptions = (command: Command): Command =>
  command
    .option('--schedule <when>', "an interval such as 6h, or a cron pattern such as '0 3 * * *' (1h at first)")
    .option('--timezone <zone>', 'of a cron pattern (UTC at first)')
    .option(
      '--keep <retention>',
      'a number, tiered, or tiers such as daily=7,monthly=12 (tiered at first)',
      keepOption(1000),
    )
    .option('--bwlimit <size>', 'bytes per second, e.g. 2m, or off', rate)
    .option('--append-only', 'never delete anything, for credentials that cannot')
    .option('--no-images', 'leave out all images', true)
    .option('--node <name>', 'the only machine that may reach the target')
    .option('--stale-after <duration>', 'alert when the newest snapshot is older than this, or auto')
    .option('--verify-every <duration>', 'how often a sample is read back, or off (1d at first)')
    .option('--sample <size>', 'the size of that sample (256m at first)');

function rate(text: string): string {
  // rclone and restic read a bare number as KiB, and the other sizes of task-org as bytes.
  if (/^[\d.]+$/.test(text))
    throw new InvalidArgumentError('expected a size with its unit, such as 500k or 2m, or off');
  return text.replace(/\/s$/, '');
}

/** Only the settings that were given. */
export function settingsBody(command: Command): SettingsBody {
  const options = command.opts<SettingsOptions>();
  const { schedule, timezone, keep, bwlimit, appendOnly, staleAfter, verifyEvery, sample } = options;
  const images = command.getOptionValueSource('images') === 'cli' ? options.images : undefined;
  const node = options.node === false ? null : options.node;
  const body = { schedule, timezone, keep, bwlimit, appendOnly, images, node, staleAfter, verifyEvery, sample };
  return Object.fromEntries(Object.entries(body).filter(([, value]) => value !== undefined));
}

export const describeSchedule = ({ settings: { schedule } }: TargetView): string =>
  'cron' in schedule ? `${schedule.cron} (${schedule.timezone})` : `every ${formatDuration(schedule.everyMs)}`;

export function describeSettings(target: TargetView): string {
  const { keep, appendOnly, images, bytesPerSecond, verifyEveryMs, sampleBytes } = target.settings;
  const tiers = Object.entries(keep).flatMap(([tier, kept]) => (kept > 0 ? [`${tier}=${kept}`] : []));
  return [
    describeSchedule(target),
    `keep ${tiers.join(',')}`,
    appendOnly && 'append-only',
    !images && 'without images',
    bytesPerSecond && `at most ${formatBytes(bytesPerSecond)}/s`,
    target.nodeName && `only on ${target.nodeName}`,
    verifyEveryMs ? `verify ${formatBytes(sampleBytes)} every ${formatDuration(verifyEveryMs)}` : 'no scheduled checks',
    `stale after ${formatDuration(target.staleAfterMs)}`,
  ]
    .filter(Boolean)
    .join('; ');
}
