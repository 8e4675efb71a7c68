import { createSocket } from 'node:dgram';
import { createServer } from 'node:net';
import type { ReplicaId, DesiredReplica, ObservedReplica } from '#core/reconcile/types.ts';
import { PortInUse, TaskOrgError } from '#model/errors.ts';

type Protocol = 'tcp' | 'udp';
const FREE_PORT_TRIES = 16;

/**
 * Which replica has which port of the machine. A process binds its port itself, some time after its start: until then only
 * this keeps two replicas apart.
 */
export class HostPorts {
  readonly #holders = new Map<string, ReplicaId>();

  /**
   * Host ports of a replica: those asked for, and for 0 a free one, the former one if it still is. Reserved until released.
   * Throws port_in_use (retryable). Somebody else may take a port before the task binds it; then the task fails and is
   * restarted.
   */
  async choose(
    replicaId: ReplicaId,
    replica: DesiredReplica,
    former: ObservedReplica['ports'],
  ): Promise<ObservedReplica['ports']> {
    const chosen: { container: number; host: number; protocol: Protocol }[] = [];
    try {
      for (const { container, host, protocol } of replica.spec.ports) {
        const old = former.find((p) => p.container === container && p.protocol === protocol)?.host ?? 0;
        const port =
          (await this.#claim(replicaId, protocol, host === 0 ? old : host)) ??
          (host === 0 ? await this.#any(replicaId, protocol) : undefined);
        if (port === undefined) throw this.#inUse(protocol, host);
        chosen.push({ container, host: port, protocol });
      }
      return chosen;
    } catch (error) {
      this.release(replicaId);
      throw error;
    }
  }

  restore(replicaId: ReplicaId, ports: ObservedReplica['ports']): void {
    for (const { protocol, host } of ports) this.#holders.set(`${protocol} ${host}`, replicaId);
  }

  release(replicaId: ReplicaId): void {
    for (const [key, holder] of this.#holders) if (holder === replicaId) this.#holders.delete(key);
  }

  async #any(replicaId: ReplicaId, protocol: Protocol): Promise<number | undefined> {
    for (let i = 0; i < FREE_PORT_TRIES; i++) {
      const free = await bindable(protocol, 0);
      if (free === undefined) return undefined;
      const port = await this.#claim(replicaId, protocol, free);
      if (port !== undefined) return port;
    }
    return undefined;
  }

  async #claim(replicaId: ReplicaId, protocol: Protocol, port: number): Promise<number | undefined> {
    const key = `${protocol} ${port}`;
    const holder = this.#holders.get(key);
    if (port === 0 || (holder !== undefined && holder !== replicaId)) return undefined;
    this.#holders.set(key, replicaId);
    if ((await bindable(protocol, port)) !== undefined) return port;
    this.#holders.delete(key);
    return undefined;
  }

  #inUse(protocol: Protocol, port: number): TaskOrgError {
    const holder = this.#holders.get(`${protocol} ${port}`);
    const by = holder === undefined ? '' : ` by the replica ${holder}`;
    return port === 0
      ? new TaskOrgError('port_in_use', `no free ${protocol} port on this machine`, { retryable: true })
      : new PortInUse(port, `${protocol} port ${port} is in use on this machine${by}`);
  }
}

/** The port when it can be bound (0: any that can), else undefined. */
function bindable(protocol: Protocol, port: number): Promise<number | undefined> {
  return new Promise((done) => {
    if (protocol === 'udp') {
      const socket = createSocket('udp4');
      socket.once('error', () => socket.close(() => done(undefined)));
      socket.bind(port, () => {
        const bound = socket.address().port;
        socket.close(() => done(bound));
      });
      return;
    }
    const server = createServer();
    server.once('error', () => done(undefined));
    server.listen(port, () => {
      const address = server.address();
      server.close(() => done(typeof address === 'object' && address ? address.port : undefined));
    });
  });
}
