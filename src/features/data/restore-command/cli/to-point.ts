import type { ApiClient } from '#client/api-client.ts';
import { historyPath, readPoint } from '#features/applications/stack-history/cli.ts';
import type { GoBackResult } from '#features/applications/stack-history/schemas.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, printWarnings } from '#terminal/output.ts';
import { awaitData, noteCost, stateBefore } from '#terminal/replaced-data.ts';
import { untilRunning } from './outcome.ts';
import type { Flags } from './request.ts';

/** Takes a stack's files, images and data back to a point of its history. */
export async function restoreToPoint(client: ApiClient, stack: string, flags: Flags): Promise<void> {
  const { at, backup, mixTimes } = flags;
  const path = `${historyPath(stack)}/restore`;
  const choice = {
    ...(at !== undefined && (await readPoint(at))),
    ...(backup !== undefined && { backups: backup.split(',') }),
    ...(mixTimes && { mixTimes }),
  };
  const plan = await client.json<GoBackResult>('POST', path, { ...choice, dryRun: true });
  const { id, backups, isInTrash } = plan.point;
  for (const line of plan.changes) note(escapeLine(line));
  printWarnings(plan.warnings);
  if (!isInTrash) await noteCost(client, backups, flags.verify);
  if (flags.dryRun) return;
  await confirm('Go on?', flags.yes);
  // By now, the same time could mean a later point.
  const confirmed = (backup ?? mixTimes) === undefined ? { point: id } : choice;
  const done = await client.json<GoBackResult>('POST', path, confirmed);
  const warnings = done.warnings.filter((one) => !plan.warnings.includes(one));
  printWarnings(warnings);
  if (done.undo !== null)
    note(`To undo it, go back to the ${stateBefore(warnings)}: task-org restore --stack ${stack} --at ${done.undo}`);
  await awaitData(client, backups);
  await untilRunning(client, { kind: 'stack', name: stack });
}
