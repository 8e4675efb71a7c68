import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import type { LeaveView } from '#features/cluster/join-codes/schemas.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { MOVE_TIMEOUT_S } from '#terminal/move.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { moveData } from './drain.ts';

export function leaveCommand(node: Command): void {
  const command = node
    .command('leave')
    .description("move this machine's tasks away, remove it from the cluster and stop its peer")
    .option('--force', 'do not move tasks first: they are killed, and restart elsewhere from their last backup')
    .option('-y, --yes', 'do not ask for confirmation')
    .option('--timeout <duration>', 'maximum wait for each move', wholeSeconds(1), MOVE_TIMEOUT_S)
    .addHelpText('after', examples('task-org node leave'));
  clientAction(
    command,
    async (client, { force, yes, timeout }: { force?: boolean; yes?: boolean; timeout: number }) => {
      const { id, name, warnings = [] } = await client.json<LeaveView>('POST', '/v1/leave', { dryRun: true, force });
      for (const warning of warnings) printWarnings([warning]);
      await confirm(`Remove ${name} from its cluster?`, yes);
      await leaveCluster(client, id, timeout, force);
      print(name);
    },
  );
}

export async function leaveCluster(client: ApiClient, id: string, timeout: number, force?: boolean): Promise<void> {
  if (!force) {
    await moveData(client, id, timeout);
    await client.json('POST', `/v1/nodes/${id}/drain`);
  }
  for (const poll = new Poll(1000, timeout * 1000); ; await poll.pause()) {
    const error = await client.json('POST', '/v1/leave', { force }).then(() => undefined, toTaskOrgError);
    if (error === undefined) return;
    if (error.code !== 'busy' || poll.isOverdue) throw error;
    if (poll.isNew(error.message)) note(`waiting: ${error.message}`);
  }
}
