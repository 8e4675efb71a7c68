import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { formatDuration } from '#model/human-units.ts';
import { MAX_UPDATE_MS } from '#model/update-policy.ts';
import { type ScheduleOptions, scheduleOf } from '#terminal/schedule-options.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { UPDATE_DEFAULTS } from '#features/applications/stack-updates/model.ts';
import type { Policy } from '../model.ts';

export interface PolicyOptions extends ScheduleOptions {
  readonly approval?: boolean;
  readonly try?: boolean;
  readonly window?: number;
  readonly monitor?: number;
  readonly waitTimeout?: number;
}

const seconds = (least: number) => wholeSeconds(least, MAX_UPDATE_MS / 1000);

export const policyOptions = (command: Command): Command =>
  command
    .option('--approval', 'deploy a change only after task-org git approve')
    .option('--no-approval', 'deploy without waiting for a person (the default)')
    .option('--try', 'deploy a change only after it has become healthy on a test stack')
    .option('--no-try', 'deploy without a trial (the default)')
    .option('--schedule <cron>', "deploy only at these times, such as '0 4 * * *'; off deploys at any time")
    .option('--timezone <zone>', 'of the schedule (default: UTC)')
    .option('--window <duration>', 'how long after each time a deployment may still begin (default: 1h)', seconds(1))
    .option('--monitor <duration>', 'how long all services must stay healthy (default: 1m)', seconds(0))
    .option('--wait-timeout <duration>', 'how long they may take to become healthy (default: 5m)', seconds(1));

/** Has only the fields whose flags were given. */
export function policyFrom(options: PolicyOptions): Policy {
  const { approval, window, monitor, waitTimeout } = options;
  const times = scheduleOf(options);
  if (window !== undefined && typeof times !== 'object')
    throw new TaskOrgError('invalid_input', '--window needs --schedule');
  const windowMs = window === undefined ? UPDATE_DEFAULTS.windowMs : window * 1000;
  return {
    ...(approval !== undefined && { approval }),
    ...(options.try !== undefined && { try: options.try }),
    ...(times !== undefined && { window: times === 'off' ? null : { ...times, windowMs } }),
    ...(monitor !== undefined && { monitorMs: monitor * 1000 }),
    ...(waitTimeout !== undefined && { waitTimeoutMs: waitTimeout * 1000 }),
  };
}

export function describePolicy({ approval, window, try: isTried }: Policy): string {
  const when = window && `within ${formatDuration(window.windowMs)} of ${window.cron} (${window.timezone})`;
  return (
    [approval && 'after approval', isTried && 'after a trial on a test stack', when].filter(Boolean).join(', ') ||
    'at once'
  );
}
