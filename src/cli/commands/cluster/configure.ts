import { type Command, Option } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { note } from '#terminal/output.ts';

export function configureCommand(cluster: Command): void {
  const command = cluster
    .command('configure')
    .description('change settings of the whole cluster')
    .addOption(
      new Option(
        '--shrink-voters <state>',
        'on: while only two machines are up, the master alone votes, and its loss stops exclusive tasks until it returns',
      ).choices(['on', 'off']),
    )
    .addOption(
      new Option(
        '--replication <mode>',
        'for tasks that do not choose; with none, a failover goes on from the last backup',
      ).choices(['sync', 'none']),
    );
  command.addHelpText(
    'after',
    examples('task-org cluster configure --shrink-voters on', 'task-org cluster configure --replication none'),
  );
  clientAction(command, async (client, options: { shrinkVoters?: string; replication?: string }) => {
    const { shrinkVoters, replication } = options;
    if (shrinkVoters === undefined && replication === undefined)
      throw new TaskOrgError('invalid_input', 'expected --shrink-voters or --replication');
    await client.json('PUT', '/v1/cluster/settings', {
      ...(shrinkVoters && { shrinkVoters: shrinkVoters === 'on' }),
      replication,
    });
    if (shrinkVoters) note(`shrink-voters is ${shrinkVoters}`);
    if (replication === 'sync')
      note('replication is sync; tasks that have not chosen none are converted one at a time');
    if (replication === 'none')
      note('replication is none; replicated tasks stay so until you run task-org volume convert TASK --to none');
  });
}
