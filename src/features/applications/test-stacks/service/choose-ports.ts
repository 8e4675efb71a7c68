import { createServer } from 'node:net';
import { clusterSupports } from '#model/cluster-version.ts';
import { formatEndpoint } from '#model/endpoint.ts';
import { TaskOrgError } from '#model/errors.ts';
import { didYouMean } from '#model/suggest.ts';
import { networkMode } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, expectVersion } from '#services/api/context.ts';
import { listen } from '#services/listeners.ts';
import { machines } from '#features/network/service-network/core.ts';
import { serviceOf } from '../core/judge.ts';
import { isUnused, unusedPorts, wantedPorts } from '../core/ports.ts';
import { TEST_STACK_LIMITS, TEST_STACK_PORTS_VERSION, type TestStackPort, type TestStack } from '../model.ts';
import type { TestStackRequest } from '../schemas.ts';

/** Throws invalid_input if this machine lacks the address. */
async function isFreeHere(host: string, port: number): Promise<boolean> {
  const server = createServer();
  try {
    await listen(server, { host, port }, 1);
  } catch (error) {
    if (['EADDRINUSE', 'EACCES'].includes((error as NodeJS.ErrnoException).code ?? '')) return false;
    throw new TaskOrgError('invalid_input', `publish: ${host} is no address of the machine that starts the test stack`);
  }
  await new Promise((resolve) => server.close(resolve));
  return true;
}

/** A service that shares another's network is reached through that one. */
function portsOfTasks({ publish = [] }: TestStackRequest, real: readonly TaskSpec[], isolated: readonly TaskSpec[]) {
  const services = isolated.flatMap(({ service }) => service ?? []);
  for (const { service } of publish)
    if (!services.includes(service))
      throw new TaskOrgError(
        'not_found',
        `publish: the test stack has no service ${service}${didYouMean(service, services)}`,
      );
  return isolated.flatMap((spec) => {
    if (networkMode(spec) !== 'bridge') return [];
    const own = real.find(({ name }) => name === spec.copyOf?.task) as TaskSpec;
    const sharers = isolated.filter((one) => one === spec || one.namespaces?.network === spec.name);
    const asked = publish.flatMap(({ service, port, ...binding }) =>
      sharers.some((one) => one.service === service) ? { container: port, ...binding } : [],
    );
    return wantedPorts(own, asked).map((port) => ({ ...port, task: spec.name, service: serviceOf(spec) }));
  });
}

/** The fields of a test stack's record for the ports that this machine will open. `note` says why they will not answer. */
export async function choosePorts(
  api: ApiContext,
  request: TestStackRequest,
  real: readonly TaskSpec[],
  isolated: readonly TaskSpec[],
): Promise<Pick<TestStack, 'startedOn' | 'ports'> & { readonly note?: string }> {
  const state = api.driver.peer.state();
  const wanted = portsOfTasks(request, real, isolated).slice(0, TEST_STACK_LIMITS.ports);
  if (wanted.length === 0) return {};
  if (request.publish?.length) expectVersion(api, TEST_STACK_PORTS_VERSION, 'a port of a test stack');
  if (!clusterSupports(state, TEST_STACK_PORTS_VERSION))
    return { note: 'it has no ports until every machine is upgraded' };
  const ports: TestStackPort[] = [];
  const isFree = async (hostIp: string, port: number): Promise<boolean> =>
    !ports.some(({ host }) => host === port) && (await isFreeHere(hostIp, port));
  const free = unusedPorts(state, Buffer.from(api.random.bytes(2)).readUInt16BE());
  for (const { host: asked, hostIp = '127.0.0.1', ...port } of wanted) {
    if (asked !== undefined && !(isUnused(state, asked) && (await isFree(hostIp, asked))))
      throw new TaskOrgError('refused', `publish: ${formatEndpoint({ host: hostIp, port: asked })} is in use`, {
        hint: 'choose another port, or leave it out',
      });
    let host = asked ?? free.next().value;
    while (asked === undefined && host !== undefined && !(await isFree(hostIp, host))) host = free.next().value;
    if (host !== undefined) ports.push({ ...port, hostIp, host });
  }
  const note =
    'this machine is not on the service network, so only the page of another machine can open the test stack';
  return { startedOn: api.self, ports, ...(machines.get(state, api.self) === undefined && { note }) };
}
