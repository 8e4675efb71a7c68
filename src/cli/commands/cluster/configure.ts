import { type Command, Option } from 'commander';
import { clientAction, examples } from '../../../terminal/command.ts';
import { note } from '../../../terminal/output.ts';

export function configureCommand(cluster: Command): void {
  const command = cluster
    .command('configure')
    .description('change settings of the whole cluster')
    .addOption(
      new Option(
        '--shrink-voters <state>',
        'on: while only two machines are up, the master alone votes, and its loss stops exclusive tasks until it returns',
      )
        .choices(['on', 'off'])
        .makeOptionMandatory(),
    );
  command.addHelpText('after', examples('task-org cluster configure --shrink-voters on'));
  clientAction(command, async (client, { shrinkVoters }: { shrinkVoters: string }) => {
    await client.json('PUT', '/v1/cluster/settings', { shrinkVoters: shrinkVoters === 'on' });
    note(`shrink-voters is ${shrinkVoters}`);
  });
}
