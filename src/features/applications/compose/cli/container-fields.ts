import { formatEndpoint } from '#model/endpoint.ts';
import { formatAge } from '#model/human-units.ts';
import { age } from '#terminal/output.ts';
import type { Replica } from './replicas.ts';

// Describes a replica with the field names and words of `docker compose ps`, which scripts rely on.

/** Docker's status for each state. A replica in any other state has yet to start. */
const STATUS_OF: Readonly<Record<string, string>> = {
  running: 'running',
  stopping: 'running',
  backoff: 'restarting',
  moving: 'restarting',
  exited: 'exited',
  stopped: 'exited',
  finished: 'exited',
  failed: 'exited',
  lost: 'dead',
};

export const dockerStatus = (state: string): string => STATUS_OF[state] ?? 'created';

export const CONTAINER_TITLES = {
  ID: 'CONTAINER ID',
  Name: 'NAME',
  Names: 'NAMES',
  Project: 'PROJECT',
  Service: 'SERVICE',
  Image: 'IMAGE',
  Command: 'COMMAND',
  State: 'STATE',
  Status: 'STATUS',
  Health: 'HEALTH',
  ExitCode: 'EXIT CODE',
  RunningFor: 'CREATED',
  Ports: 'PORTS',
  Publishers: 'PUBLISHERS',
  Node: 'NODE',
} as const;

interface Publisher {
  readonly URL: string;
  readonly TargetPort: number;
  readonly PublishedPort: number;
  readonly Protocol: string;
}

function publishersOf({ task, ports }: Replica): Publisher[] {
  const ingress = task.ingress.map((text) => {
    const [host, container, protocol = 'tcp'] = text.split(/->|\//);
    return { host: Number(host), container: Number(container), protocol, hostIp: undefined };
  });
  const all = [...ingress, ...(task.loopbackPorts ?? []), ...ports].map(({ host, container, protocol, hostIp }) => ({
    URL: hostIp ?? '0.0.0.0',
    TargetPort: container,
    PublishedPort: host,
    Protocol: protocol,
  }));
  return [...new Map(all.map((one) => [describePublisher(one), one])).values()];
}

const describePublisher = ({ URL, PublishedPort, TargetPort, Protocol }: Publisher): string =>
  `${formatEndpoint({ host: URL, port: PublishedPort })}->${TargetPort}/${Protocol}`;

function describeStatus({ state, health, exitCode, startedAt }: Replica): string {
  const status = dockerStatus(state);
  if (status === 'running') {
    const check = health === 'none' ? '' : ` (${health === 'starting' ? 'health: starting' : health})`;
    return `Up ${formatAge(Math.max(0, Date.now() - (startedAt ?? Date.now())))}${check}`;
  }
  return `${status.charAt(0).toUpperCase()}${status.slice(1)}${exitCode === null ? '' : ` (${exitCode})`}`;
}

/** `ExitCode` is null for a replica that was stopped, whose code is not recorded. */
export function containerFields(replica: Replica, truncates: boolean): Record<keyof typeof CONTAINER_TITLES, unknown> {
  const { task, name, handle, health, exitCode, startedAt, node } = replica;
  const status = dockerStatus(replica.state);
  const publishers = status === 'running' ? publishersOf(replica) : [];
  return {
    ID: truncates ? handle.slice(0, 12) : handle,
    Name: name,
    Names: name,
    Project: task.stack,
    Service: task.service,
    Image: task.image,
    Command: JSON.stringify(task.command.join(' ')),
    State: status,
    Status: describeStatus(replica),
    Health: status === 'running' && health !== 'none' ? health : '',
    ExitCode: status === 'running' || status === 'created' ? 0 : exitCode,
    RunningFor: age(startedAt),
    Ports: publishers.map(describePublisher).join(', '),
    Publishers: publishers,
    Node: node ?? '',
  };
}
