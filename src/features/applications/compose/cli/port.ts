import { type Command, Option } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { onlyOn } from '#model/endpoint.ts';
import { clientAction, whole } from '#terminal/command.ts';
import { note, print } from '#terminal/output.ts';
import { listServices, type Replica, runningReplicas } from './replicas.ts';

export function portCommand(compose: Command): void {
  const command = compose
    .command('port <service> <port>')
    .description('print the address at which a port of a service is published')
    .addOption(new Option('--protocol <protocol>', 'of the port').choices(['tcp', 'udp']).default('tcp'))
    .option('--index <n>', 'which replica, from 1; by default the first that runs', whole(0));
  clientAction(command, async (client, service: string, port: string, flags: { protocol: string; index?: number }) => {
    if (!/^\d{1,5}$/.test(port) || Number(port) > 65_535)
      throw new TaskOrgError('invalid_input', `port ${port}: expected the port's number inside the container`);
    const [replica] = runningReplicas(await listServices(client, compose, [service]), flags.index);
    const { address, isEverywhere } = publishedAddress(replica, `${Number(port)}/${flags.protocol}`);
    print(address);
    if (!isEverywhere) note(`this port answers only on ${replica.node}`);
    else if (replica.task.publishedOn && address.startsWith('0.0.0.0:'))
      note(`this port answers${onlyOn(replica.task.publishedOn)}`);
  });
}

/** `wanted`: such as `80/tcp`. */
export function publishedAddress(
  { name, task, ports }: Replica,
  wanted: string,
): { address: string; isEverywhere: boolean } {
  const { loopbackPorts = [] } = task;
  const published = [
    ...task.ingress.map((text) => {
      const [host, target] = text.split('->');
      return { target, address: `0.0.0.0:${host}`, isEverywhere: true };
    }),
    ...[...loopbackPorts, ...ports].map(({ container, protocol, host, hostIp = '0.0.0.0' }, i) => ({
      target: `${container}/${protocol}`,
      address: `${hostIp.includes(':') ? `[${hostIp}]` : hostIp}:${host}`,
      isEverywhere: i < loopbackPorts.length,
    })),
  ];
  const found = published.find(({ target }) => target === wanted);
  if (found !== undefined) return found;
  const targets = [...new Set(published.map(({ target }) => target))].join(', ');
  throw new TaskOrgError('not_found', `${name} does not publish ${wanted}`, {
    hint: targets ? `it publishes ${targets}` : 'add the port to its ports',
  });
}
