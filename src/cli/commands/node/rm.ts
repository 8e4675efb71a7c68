import type { Command } from 'commander';
import { rotateAfterRemoval } from '#features/cluster/key-rotation/cli.ts';
import { onlyCopyWarnings } from '#model/history-loss.ts';
import type { NodeView } from '#services/api/schemas.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { warnAndAsk, YES_TO_LOSS } from '#terminal/history-loss.ts';
import { print } from '#terminal/output.ts';

export function rmCommand(node: Command): void {
  const command = node
    .command('rm <node...>')
    .description('remove machines, and replace the cluster secret and the data key')
    .option('--force', 'remove a machine even if it is alive, or may still run tasks that wait for it')
    .option('-y, --yes', YES_TO_LOSS);
  command.addHelpText('after', examples('task-org node rm node2', 'task-org node rm --force node2'));
  clientAction(command, async (client, nodes: string[], options: { force?: boolean; yes?: boolean }) => {
    let hasRemoved = false;
    try {
      for (const n of nodes) {
        const path = `/v1/nodes/${encodeURIComponent(n)}`;
        const { name, status, onlyCopies = [] } = await client.get<NodeView>(path);
        // The peer refuses the others.
        if (status !== 'alive' || options.force)
          await warnAndAsk(
            onlyCopyWarnings(name, onlyCopies, Date.now()),
            `Remove ${name}, and lose that?`,
            options.yes,
          );
        await client.json('DELETE', `${path}${options.force ? '?force=true' : ''}`);
        hasRemoved = true;
        print(n);
      }
    } finally {
      if (hasRemoved) await rotateAfterRemoval(client);
    }
  });
}
