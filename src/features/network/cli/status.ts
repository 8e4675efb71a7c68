import type { Command } from 'commander';
import { examples, formatOption, withClient } from '../../../terminal/command.ts';
import { print, printTable } from '../../../terminal/output.ts';
import type { NetworkStatus } from '../views.ts';

/** The service network's lines of `cluster status`. */
export function printNetworkSummary({ range, transport, port, machines, detached }: NetworkStatus): void {
  if (machines.some(({ subnet }) => subnet !== null)) {
    const security = transport === 'wireguard' ? 'encrypted' : 'neither encrypted nor authenticated';
    print(`network   ${range} over ${transport}${transport === 'routes' ? '' : ` (UDP ${port})`}, ${security}`);
  } else print('network   no machine is on the service network');
  for (const { name, problems } of machines) for (const problem of problems) print(`network   ${name}: ${problem}`);
  if (detached.length > 0) print(`network   outside the service network until restarted: ${detached.join(', ')}`);
}

export function statusCommand(network: Command): void {
  const command = network
    .command('status')
    .description("show the service network's settings, subnets and problems")
    .addOption(formatOption('table, or json'));
  command.addHelpText('after', examples('task-org network status')).action(
    withClient(command, async (client, { format }: { format?: string }) => {
      const status = await client.get<NetworkStatus>('/v1/network');
      if (format === 'json') return print(JSON.stringify(status));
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
    }),
  );
}
