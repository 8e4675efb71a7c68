import { connect, createServer } from 'node:net';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type Endpoint, formatEndpoint } from '#model/endpoint.ts';
import type { NodeId } from '#model/ids.ts';
import { isLocalClient } from '#model/ip-address.ts';
import type { Log } from '#ports/log.ts';
import { createListenerSet, listen } from '#services/listeners.ts';
import { relay, reset } from '#services/relay.ts';
import { machines, vipOf } from '#features/network/service-network/core.ts';
import { type TestStackPort, testStacks } from '../model.ts';

// Relays the ports of the test stacks that were started on this machine.

const MAX_CONNECTIONS = 1024;
const SOCKET_OPTIONS = { allowHalfOpen: true, noDelay: true };

/** Where this machine reaches the port. Undefined if the test stack has ended, or the machine is not on the service network. */
export function targetOf(state: ClusterState, self: NodeId, { task, container }: TestStackPort): Endpoint | undefined {
  const id = taskNamed(state, task)?.id;
  const vip = id && machines.get(state, self) && vipOf(state, id);
  return vip ? { host: vip, port: container } : undefined;
}

/** `sync` follows the records, and `close` ends all listeners. */
export function createRelays(state: () => ClusterState, self: NodeId, log: Pick<Log, 'warn'>) {
  const keyOf = ({ task, hostIp, host }: TestStackPort): string =>
    `${task} ${formatEndpoint({ host: hostIp, port: host })}`;
  const open = createListenerSet<TestStackPort>(keyOf, async (port) => {
    const server = createServer(SOCKET_OPTIONS, (client) => {
      // The test stack sees every client at this machine's private address, which a public client must not get.
      const target = isLocalClient(client.remoteAddress) && targetOf(state(), self, port);
      if (target) relay(client, connect({ ...SOCKET_OPTIONS, ...target }));
      else reset(client.on('error', () => {}));
    });
    const address = { host: port.hostIp, port: port.host, ipv6Only: true };
    return { port: await listen(server, address, MAX_CONNECTIONS), close: () => server.close() };
  });
  const reported = new WeakSet<TestStackPort>();
  return {
    async sync(): Promise<void> {
      const own = [...testStacks.all(state()).values()].filter(({ startedOn }) => startedOn === self);
      for (const { key, spec, error } of await open(own.flatMap(({ ports = [] }) => ports))) {
        if (error === undefined || reported.has(spec)) continue;
        reported.add(spec);
        log.warn({ port: key, error: String(error) }, 'a port of a test stack is closed');
      }
    },
    close: () => open([]),
  };
}
