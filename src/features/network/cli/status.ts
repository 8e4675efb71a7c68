import type { Command } from 'commander';
import { clientAction, examples, formatOption, wideOption } from '../../../terminal/command.ts';
import { print, printTable } from '../../../terminal/output.ts';
import { printNetworkSummary } from '../client.ts';
import type { NetworkStatus } from '../views.ts';
import { fetchPaths, printPaths } from './paths.ts';

export function statusCommand(network: Command): void {
  const command = wideOption(network.command('status'))
    .description("show the service network's settings, subnets and problems, and how members are connected")
    .addOption(formatOption('table, or json'));
  command.addHelpText('after', examples('task-org network status'));
  clientAction(command, async (client, { format }: { format?: string }) => {
    const [status, paths] = await Promise.all([client.get<NetworkStatus>('/v1/network'), fetchPaths(client)]);
    if (format === 'json') return print(JSON.stringify({ ...status, paths }));
    printNetworkSummary(status);
    print(`domain    ${status.domain}\n`);
    printTable<NetworkStatus['machines'][number]>(
      [
        { title: 'MACHINE', value: (one) => one.name },
        { title: 'SUBNET', value: (one) => one.subnet ?? 'none' },
        { title: 'ADDRESS', value: (one) => one.address ?? '' },
      ],
      status.machines,
    );
    printPaths(paths);
  });
}
