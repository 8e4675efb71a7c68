import Docker from 'dockerode';
import type { Visit } from './history.ts';
import { parseVisit } from './images.ts';
import { LABEL } from './project.ts';
import type { Site } from './site.ts';

// Finds a project's containers through the engines, and talks to them as a client in their own network namespace.

const ENGINE_MS = 60_000;
const VISIT_SECONDS = 10;

export interface Container {
  readonly host: number;
  readonly id: string;
  readonly service: string;
  /** As its host sees it. 0 while Docker waits to restart it. */
  readonly pid: number;
  readonly addresses: readonly string[];
}

/** Those that run, are paused or are restarting. */
export async function findContainers(site: Site, hosts: readonly number[], project: string): Promise<Container[]> {
  const onHost = async (host: number): Promise<Container[]> => {
    const engine = new Docker({ socketPath: site.lab.socketPath(host), timeout: ENGINE_MS });
    const containers: Container[] = [];
    for (const { Id: id, Labels } of await engine.listContainers()) {
      const [name, service = ''] = Labels[LABEL]?.split('/') ?? [];
      if (name !== project) continue;
      // It may have been removed since.
      const details = await engine
        .getContainer(id)
        .inspect()
        .catch(() => undefined);
      if (!details?.State.Running) continue;
      const addresses = Object.values(details.NetworkSettings.Networks).map(({ IPAddress }) => IPAddress);
      containers.push({ host, id, service, pid: details.State.Pid, addresses: addresses.filter(Boolean) });
    }
    return containers;
  };
  return (await Promise.all(hosts.map(onHost))).flat();
}

export const inNetworkOf = ({ pid }: Container): string[] => ['nsenter', '-n', '-t', String(pid)];
export const CURL = ['curl', '--silent', '--noproxy', '*', '--max-time', String(VISIT_SECONDS)];

export async function request(site: Site, container: Container, script: string): Promise<string> {
  if (container.pid === 0) return '';
  const command = [...inNetworkOf(container), ...CURL, `http://127.0.0.1/cgi-bin/${script}`];
  return (await site.lab.exec(container.host, command)).stdout;
}

/** Saves `MOMENT-SERVICE` through each container. Returns the answers by service. */
export async function visitAll(
  site: Site,
  containers: readonly Container[],
  moment: string,
): Promise<Record<string, Visit>> {
  const visits: Record<string, Visit> = {};
  await Promise.all(
    containers.map(async (container) => {
      const token = `${moment}-${container.service}`;
      const visit = parseVisit(token, await request(site, container, `visit?${token}`));
      if (visit !== undefined) visits[container.service] = visit;
    }),
  );
  return visits;
}
