import { runCommand } from '#chaos/scenario/hosts/command.ts';
import { labEnv } from '#chaos/scenario/hosts/requirements.ts';
import { type Container, CURL, findContainers, inNetworkOf } from './containers.ts';
import type { Answer, Reach } from './history.ts';
import { LAN, LOCAL_USER, OTHER_SITE, OUTSIDER } from './oracle.ts';
import type { Project } from './project.ts';
import { AWAY, CLIENTS, NEIGHBOUR, OUTSIDER_ADDRESS, type Side, type Site } from './site.ts';

// Who reaches which port, and as which address. The clients are those of test/e2e/hosts/who-reaches.test.ts, and the project's own services.

const UNPUBLISHED_PORT = 81;
const AS_NOBODY = ['setpriv', '--reuid', '65534', '--regid', '65534', '--clear-groups'];
/** The kernel accepts a connection even if the server is starved, so a short limit is enough to notice dropped packets. */
const PROBE = [...CURL, '--connect-timeout', '0.7', '--parallel', '--parallel-immediate'];
const REPORT = ['--write-out', '%{url} %{local_ip} %header{seen}\\n'];

interface Client {
  readonly name: string;
  /** A host, or the network namespace of a router. */
  readonly host: number | string;
  /** Precedes its command. */
  readonly enter?: readonly string[];
  readonly from?: string;
  /** Where it tries the published ports. */
  readonly addresses: readonly string[];
  /** The containers whose ports it tries. */
  readonly targets: readonly Container[];
}

/** Returns the answers by URL. */
async function probe(site: Site, client: Client, urls: readonly string[]): Promise<Map<string, Answer>> {
  const answers = new Map<string, Answer>();
  if (urls.length === 0) return answers;
  const { host, enter = [], from } = client;
  const command = [...enter, ...PROBE, ...REPORT, ...(from ? ['--interface', from] : []), ...urls];
  const { stdout } = await (typeof host === 'string'
    ? runCommand(['ip', 'netns', 'exec', host, ...command], { env: labEnv() })
    : site.lab.exec(host, command));
  for (const line of stdout.split('\n')) {
    const [url = '', own, seen] = line.split(' ');
    if (seen) answers.set(url, seen === own ? 'itself' : 'another address');
  }
  return answers;
}

async function surveyClient(site: Site, project: Project, client: Client): Promise<Reach[]> {
  const urlsOf = (addresses: readonly string[], port: number): string[] =>
    addresses.map((address) => `http://${address}:${port}/cgi-bin/seen`);
  // Only a client on a machine with containers has a route to their addresses.
  const triesContainers = client.enter !== undefined;
  const probes = client.targets.flatMap(({ service, addresses }) => {
    const port = project.services.find(({ id }) => id === service)?.port ?? 0;
    return [
      { service, port: 'published' as const, urls: port === 0 ? [] : urlsOf(client.addresses, port) },
      { service, port: 'unpublished' as const, urls: triesContainers ? urlsOf(addresses, UNPUBLISHED_PORT) : [] },
    ];
  });
  const urls = probes.flatMap((one) => one.urls);
  const answers = await probe(site, client, urls);
  return probes.map(({ service, port, urls }) => ({
    client: client.name,
    service,
    port,
    answers: urls.map((url) => answers.get(url) ?? 'closed'),
  }));
}

/** `targets`: the containers that answer. */
export async function survey(
  site: Site,
  side: Side,
  project: Project,
  targets: readonly Container[],
): Promise<Reach[]> {
  const hosts = site.present(side);
  const addresses = hosts.filter((host) => host !== AWAY).map((host) => site.lab.address(host));
  const fromContainer = (name: string, container: Container): Client => ({
    name,
    host: container.host,
    enter: inNetworkOf(container),
    addresses,
    targets: targets.filter((target) => target !== container),
  });
  const neighbours = await findContainers(site, hosts, NEIGHBOUR);
  const clients: Client[] = [
    { name: OUTSIDER, host: CLIENTS, from: OUTSIDER_ADDRESS, addresses, targets },
    { name: LAN, host: CLIENTS, addresses, targets },
    // Docker has no machine at the other site, so there the client has no address to try.
    { name: OTHER_SITE, host: site.router, addresses: hosts.includes(AWAY) ? [site.lab.address(AWAY)] : [], targets },
    ...hosts.map((host) => ({
      name: LOCAL_USER,
      host,
      enter: AS_NOBODY,
      addresses: host === AWAY ? [] : ['127.0.0.1'],
      targets: targets.filter((target) => target.host === host),
    })),
    ...neighbours.map((container) => fromContainer('another stack', container)),
    ...targets.map((container) => fromContainer(`the service ${container.service}`, container)),
  ];
  return (await Promise.all(clients.map((client) => surveyClient(site, project, client)))).flat();
}
