import { type Command, Option } from 'commander';
import { clientAction, collect, examples, forEachName, listOptions, pairs, whole } from '../../terminal/command.ts';
import { type Listing, type ListOptions, print, printList } from '../../terminal/output.ts';
import { statusCommand } from './cli/status.ts';
import type { NetworkConfig } from './model.ts';
import type { NetworkView } from './views.ts';

const pathOf = (name: string): string => `/v1/networks/${encodeURIComponent(name)}`;

export function networkCommands(program: Command): void {
  const network = program.command('network').description('manage networks between tasks');
  for (const add of [lsCommand, inspectCommand, createCommand, rmCommand, statusCommand, configureCommand])
    add(network);
}

function lsCommand(network: Command): void {
  const command = listOptions(network.command('ls').description('list networks'));
  command.addHelpText('after', examples('task-org network ls'));
  clientAction(command, async (client, options: ListOptions) => {
    printList(
      await client.get<Listing<NetworkView>>('/v1/networks'),
      [
        { title: 'NAME', value: (one) => one.name },
        { title: 'ORIGIN', value: (one) => one.origin },
        { title: 'TASKS', value: (one) => one.tasks.map(({ name }) => name).join(', '), width: 72 },
      ],
      (one) => one.name,
      options,
    );
  });
}

function inspectCommand(network: Command): void {
  const command = network
    .command('inspect <networks...>')
    .description('show the tasks and addresses of networks as JSON');
  command.addHelpText('after', examples('task-org network inspect default'));
  clientAction(command, async (client, names: string[]) => {
    print(JSON.stringify(await Promise.all(names.map((name) => client.get(pathOf(name)))), null, 2));
  });
}

function createCommand(network: Command): void {
  const command = network
    .command('create <name>')
    .description('create a network that stays when no task uses it')
    .option('--label <k=v>', 'label of the network', collect, []);
  command.addHelpText('after', examples('task-org network create backend'));
  clientAction(command, async (client, name: string, { label }: { label: string[] }) => {
    await client.json('POST', '/v1/networks', { name, labels: pairs('--label', label) });
    print(name);
  });
}

function rmCommand(network: Command): void {
  const command = network.command('rm <networks...>').description('remove unused networks');
  command.addHelpText('after', examples('task-org network rm backend'));
  clientAction(command, (client, names: string[]) =>
    forEachName(names, async (name) => {
      await client.json('DELETE', pathOf(name));
      print(name);
    }),
  );
}

function configureCommand(network: Command): void {
  const command = network
    .command('configure')
    .description('change the service network of the whole cluster')
    .addOption(
      new Option('--transport <name>', 'how traffic travels between machines').choices([
        'wireguard',
        'vxlan',
        'routes',
      ]),
    )
    .option('--port <port>', 'UDP port of the tunnel', whole(1))
    .option('--range <cidr>', 'private addresses for containers and tasks; stop all containers first')
    .option('--domain <name>', 'DNS domain');
  command.addHelpText('after', examples('task-org network configure --transport wireguard'));
  clientAction(command, async (client, { transport, port, range, domain }: NetworkConfig) => {
    await client.json('POST', '/v1/network', { transport, port, range, domain });
    print('saved; task-org network status shows any machine that cannot follow');
  });
}
