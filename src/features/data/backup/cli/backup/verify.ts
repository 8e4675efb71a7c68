import type { Command } from 'commander';
import { mayBeDamaged } from '#model/backup-checks.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TrialView } from '#services/api/schemas-data.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { bytes, print } from '#terminal/output.ts';
import { listVolumes } from './ls.ts';

/** As from `try --check` if it could not be tried: no damage was found, but nothing is proven either. */
const NOT_COMPARED_EXIT_CODE = 3;

/** An empty volume equals its backup although no entry was compared. */
const isCompared = ({ live }: TrialView): boolean => live !== undefined && (live.compared > 0 || live.changed === 0);

export function verifyCommand(backup: Command): void {
  const command = backup
    .command('verify [task]')
    .description('test-restore the newest backups and compare them with the live volumes')
    .addHelpText(
      'after',
      '\nIt exits with 1 if a backup is faulty, and with 3 if one could not be compared with its volume.',
    )
    .addHelpText('after', examples('task-org backup verify db', 'task-org backup verify    # all, one after another'));
  clientAction(command, async (client, task: string | undefined) => {
    const { items } = await listVolumes(client, task);
    const kept = items.filter((v) => v.backups > 0);
    if (kept.length === 0)
      throw new TaskOrgError('not_found', task === undefined ? 'no task has a backup' : `${task} has no backup yet`, {
        hint: `task-org backup now ${task ?? 'TASK'}`,
      });
    let failed = 0;
    let isVolumeSuspect = false;
    for (const { id } of kept) {
      const trial = await client.json<TrialView>('POST', `/v1/volumes/${encodeURIComponent(id)}/verify`);
      for (const line of describeTrial(trial)) print(line);
      if (!trial.ok) failed++;
      else if (!isCompared(trial)) process.exitCode = NOT_COMPARED_EXIT_CODE;
      isVolumeSuspect ||= trial.live !== undefined && mayBeDamaged(trial.live);
    }
    if (failed > 0)
      throw new TaskOrgError('refused', `${failed} of ${kept.length} failed verification`, {
        hint: `task-org backup ls shows older and held backups${isVolumeSuspect ? '; get a damaged file from the held one with task-org volume cp --backup ID, because new backups copy the damage' : ''}`,
      });
  });
}

export function describeTrial(trial: TrialView): string[] {
  const { set, ok, live, restoreError = trial.error, notCompared = 'this peer runs an older release' } = trial;
  const verdict = !ok ? 'FAILED' : isCompared(trial) ? 'ok' : 'ok (restore only)';
  const how =
    trial.ms === 0 ? `read on ${trial.node}` : `restored on ${trial.node} in ${(trial.ms / 1000).toFixed(1)} s`;
  const restored = restoreError || `${how}, as it was saved`;
  const first = `${set} ${verdict}: ${bytes(trial.sizeBytes)} ${restored}`;
  if (live === undefined) return [first, `  not compared with the live volume: ${notCompared}`];
  const faults = live.missing + live.different + live.unreadable;
  const list = (title: string, count: number, shown: readonly string[]): string[] =>
    count === 0
      ? []
      : [`  ${title}: ${count}`, ...[...shown, ...(count > shown.length ? ['...'] : [])].map((one) => `    ${one}`)];
  return [
    first,
    live.compared === 0
      ? `  nothing could be compared with the live volume on ${live.node}`
      : `  compared with the live volume on ${live.node}: ${live.compared} entries, ${bytes(live.comparedBytes)}`,
    ...(live.changed > 0 ? [`  not compared, changed since the backup: ${live.changed}`] : []),
    ...list('differences', faults, live.examples),
    ...list('left out of backups', live.leftOut, live.leftOutExamples),
  ];
}
