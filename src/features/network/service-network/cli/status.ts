import type { Command } from 'commander';
import { clientAction, examples, formatOption, wideOption } from '#terminal/command.ts';
import { print, printTable } from '#terminal/output.ts';
import { printNetworkSummary } from '../client.ts';
import type { MemberPaths } from '../reachability/schemas.ts';
import type { NetworkStatus } from '../views.ts';
import { printPaths } from './paths.ts';

export function statusCommand(network: Command): void {
  const command = wideOption(network.command('status'))
    .description("show the service network's settings, subnets and problems, and how members are connected")
    .addOption(formatOption('table, or json'));
  command.addHelpText('after', examples('task-org network status'));
  clientAction(command, async (client, { format }: { format?: string }) => {
    const [status, paths] = await Promise.all([
      client.get<NetworkStatus>('/v1/network'),
      client.get<MemberPaths>('/v1/network/paths'),
    ]);
    if (status.machines.some(({ problems }) => problems.length > 0)) process.exitCode = 1;
    if (format === 'json') return print(JSON.stringify({ ...status, paths }));
    printNetworkSummary(status);
    print(`domain    ${status.domain}\n`);
    printTable<NetworkStatus['machines'][number]>(
      [
        { title: 'MACHINE', value: (one) => one.name },
        { title: 'SUBNET', value: (one) => one.subnet ?? 'none' },
        { title: 'ADDRESS', value: (one) => one.address ?? '' },
        { title: 'SITE', value: (one) => one.site ?? '' },
        { title: 'MTU', value: (one) => [...new Set(one.tunnels?.map(({ mtu }) => mtu))].join(', ') },
      ],
      status.machines,
    );
    printTunnels(status);
    printPaths(paths);
  });
}

/** Only those that do not lead straight to the other machine's address. */
function printTunnels({ machines, port }: NetworkStatus): void {
  const addresses = new Map(machines.map(({ name, address }) => [name, address]));
  const rows = machines
    .flatMap(({ name, tunnels = [] }) => tunnels.map((tunnel) => ({ from: name, ...tunnel })))
    .filter(({ to, endpoint }) => endpoint !== addresses.get(to));
  if (rows.length === 0) return;
  print('');
  printTable<(typeof rows)[number]>(
    [
      { title: 'TUNNEL FROM', value: (one) => one.from },
      { title: 'TO', value: (one) => one.to },
      { title: 'ENDPOINT', value: (one) => one.endpoint ?? `forwarded by ${one.via}` },
      { title: 'MTU', value: (one) => String(one.mtu) },
    ],
    rows,
  );
  for (const { from, to } of rows.filter((one) => one.blocked && one.from < one.to))
    print(`UDP port ${port} does not pass between ${from} and ${to}; open or forward it for a direct tunnel`);
}
