import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { replicaCauseOf } from '#model/released/causes.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { printWarnings } from '#terminal/output.ts';
import type { ClosedPort, IngressCheck } from '#features/network/service-network/schemas.ts';
import type { DeployView, ServiceView } from '../schemas.ts';

// As under Docker, a deployment fails if one of its published ports cannot be opened.

/** How long a replica may wait for its port. */
const WAIT_MS = {
  /** Its machine has given up, or no machine has the port free. The master would have chosen another by then. */
  givenUp: 3000,
  /** Its machine tries a few times before it gives up. */
  retrying: 15_000,
  /** The port may belong to a container that this deployment is stopping. */
  replacing: 45_000,
} as const;
const NEXT_STEP = 'the stack stays deployed; stop what has the port (ss -lntup shows it), or publish another port';

type Client = Pick<ApiClient, 'get'>;

/** Watches for replicas that cannot start because a port of their machine is taken. */
export class HostPortWatch {
  readonly #client: Client;
  readonly #isReplacing: boolean;
  /** By task and slot. `nodes`: every machine on which the port was taken. */
  readonly #seen = new Map<string, { stage: string; since: number; readonly nodes: Set<string> }>();

  constructor(client: Client, steps: DeployView['steps'] = []) {
    this.#client = client;
    this.#isReplacing = steps.some(({ action }) => action === 'update' || action === 'remove');
  }

  /** Throws port_in_use once a replica has waited for its port, on one machine or without any, for too long. */
  async check(tasks: readonly ServiceView[], now: number): Promise<void> {
    for (const task of tasks)
      for (const slot of task.slots) {
        const cause = slot.state === 'running' ? undefined : replicaCauseOf(slot);
        if (cause?.kind !== 'port-in-use') continue;
        const key = `${task.name}/${slot.slot}`;
        const phase = slot.state === 'pending' || slot.state === 'failed' ? 'givenUp' : 'retrying';
        const stage = `${slot.node} ${this.#isReplacing || phase}`;
        const seen = this.#seen.get(key) ?? { stage, since: now, nodes: new Set() };
        this.#seen.set(key, seen);
        if (seen.stage !== stage) Object.assign(seen, { stage, since: now });
        if (slot.node !== null) seen.nodes.add(slot.node);
        if (now - seen.since > WAIT_MS[this.#isReplacing ? 'replacing' : phase])
          throw await this.#error(task, cause.ports, [...seen.nodes]);
      }
  }

  async #error(task: ServiceView, wanted: readonly string[], nodes: readonly string[]): Promise<TaskOrgError> {
    const { items } = await this.#client.get<{ items: TaskView[] }>('/v1/tasks');
    const owners = items.flatMap(({ name, slots }) =>
      slots
        .filter(({ ports }) => ports.some(({ host, protocol }) => wanted.includes(`${host}/${protocol}`)))
        .map(({ node }) => `task ${name} on ${node}`),
    );
    const where = owners.length > 0 ? `by ${owners.join(', ')}` : `on ${nodes.join(', ') || 'every machine that fits'}`;
    return new TaskOrgError(
      'port_in_use',
      `${task.service || task.name}: port ${wanted.join(' or ')} is taken ${where}`,
      {
        hint: NEXT_STEP,
      },
    );
  }
}

/** Throws port_in_use if any live machine cannot open an ingress port of `tasks`: its clients would reach another program. */
export async function checkIngressPorts(client: Client, tasks: readonly ServiceView[]): Promise<void> {
  const publishing = tasks.filter(({ ingress, loopbackPorts }) => ingress.length > 0 || loopbackPorts);
  const services = new Map(publishing.map((one) => [one.name, one.service]));
  if (services.size === 0) return;
  const { machines } = await client.get<IngressCheck>('/v1/network/ports');
  const silent = machines.filter(({ closed }) => closed === null).map(({ node }) => node);
  if (silent.length > 0)
    printWarnings([`published ports were not checked on ${silent.join(', ')}; see task-org network status`]);
  const closed = machines
    .flatMap(({ node, closed }) => (closed ?? []).map((one) => ({ ...one, node })))
    .filter(({ task }) => services.has(task));
  if (closed.length === 0) return;
  const groups = [...Map.groupBy(closed, ({ task, port, error }) => `${task} ${port} ${error}`).values()];
  const lines = groups.map((group) => {
    const { task, port, error } = group[0] as ClosedPort;
    const nodes = group.map(({ node }) => node).join(', ');
    return `${services.get(task) || task}: port ${port} cannot be opened on ${nodes}: ${error}`;
  });
  const isPartial = groups.some((group) => group.length < machines.length - silent.length);
  throw new TaskOrgError('port_in_use', lines.join('; '), {
    hint: isPartial
      ? `${NEXT_STEP}. It answers on the other machines; with mode: host, it is needed only where the service runs`
      : NEXT_STEP,
  });
}
