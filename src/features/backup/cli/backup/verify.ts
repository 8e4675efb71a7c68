import type { Command } from 'commander';
import { TaskOrgError } from '../../../../model/errors.ts';
import type { TrialView, VolumeView } from '../../../../services/api/schemas-data.ts';
import { examples, withClient } from '../../../../terminal/command.ts';
import { bytes, type Listing, print } from '../../../../terminal/output.ts';

export function verifyCommand(backup: Command): void {
  const command = backup
    .command('verify [task]')
    .description('test-restore the newest backups and compare them file by file')
    .addHelpText('after', examples('task-org backup verify db', 'task-org backup verify    # all, one after another'));
  command.action(
    withClient(command, async (client, task: string | undefined) => {
      const query = task === undefined ? '' : `?task=${encodeURIComponent(task)}`;
      const { items } = await client.get<Listing<VolumeView>>(`/v1/volumes${query}`);
      const kept = items.filter((v) => v.backups > 0);
      if (task !== undefined && kept.length === 0)
        throw new TaskOrgError('not_found', `${task} has no backup yet`, { hint: `task-org backup now ${task}` });
      let failed = 0;
      for (const { id } of kept) {
        const trial = await client.json<TrialView>('POST', `/v1/volumes/${encodeURIComponent(id)}/verify`);
        const how = trial.ok
          ? `restored on ${trial.node} in ${(trial.ms / 1000).toFixed(1)} s, as it was saved`
          : trial.error;
        print(`${id} ${trial.ok ? 'ok' : 'FAILED'}: ${bytes(trial.sizeBytes)} ${how}`);
        if (!trial.ok) failed++;
      }
      if (failed > 0)
        throw new TaskOrgError('refused', `${failed} of ${kept.length} cannot be restored as saved`, {
          hint: 'restore an older one of them: task-org backup ls',
        });
    }),
  );
}
