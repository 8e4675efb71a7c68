import { Resolver } from 'node:dns/promises';
import { once } from 'node:events';
import { connect, createServer, type Socket } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import { processesOfPeer } from '#chaos/scenario/processes-of-peer.ts';
import { DEFAULT_DOMAIN } from '#features/network/service-network/model.ts';
import { listen } from '#services/listeners.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PATIENT } from '#test/fixtures/environment.ts';

// Each peer has a loopback address of its own, which only Linux offers. Each test continues from the one before.

const SERVER = `require('net').createServer((s) => s.on('error', () => {}).on('data', () => s.write(String(process.pid)))).listen(process.env.PORT)`;
const ip = (node: number): string => `127.0.0.${10 + node}`;
const eventually = <T>(read: () => T) => expect.poll(read, { timeout: WAIT_MS });

async function pidBehind(socket: Socket): Promise<string> {
  socket.write('?');
  return String(await once(socket, 'data', { signal: AbortSignal.timeout(WAIT_MS) }));
}

describe.skipIf(lacks('linux'))('names and ingress ports of process tasks', () => {
  let cluster: TestCluster;
  let nodes = [1, 2, 3];
  let dnsPort: number;
  let port: number;
  let holder: number;
  const open = (node: number): Socket => connect(port, ip(node)).on('error', () => {});
  const sidecars = (node: number): number[] =>
    processesOfPeer(undefined, cluster.dataDir(node)).filter((pid) =>
      commandLine(pid).some((word) => word.endsWith('/sidecar.js')),
    );
  const lookUp = (name: string): Promise<string[]> =>
    Promise.all(
      nodes.map(async (node) => {
        const resolver = new Resolver({ tries: 1, timeout: 5000 });
        resolver.setServers([`${ip(node)}:${dnsPort}`]);
        return (await resolver.resolve4(`${name}.${DEFAULT_DOMAIN}`)).join();
      }),
    );

  beforeAll(async () => {
    cluster = new TestCluster(PATIENT);
    [dnsPort, port] = [await freePort(), await freePort()];
    for (const node of nodes)
      cluster.extras.set(node, {
        host: ip(node),
        env: {
          TASKORG_DNS_LISTEN: `${ip(node)}:${dnsPort}`,
          TASKORG_DNS_FORWARD: 'false',
        },
      });
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'names' });
    await cluster.call(1, 'POST', '/v1/tasks', {
      name: 'echo',
      runtime: 'process',
      command: [process.execPath, '-e', SERVER],
      healthCheck: { tcp: 7, interval: '500ms', retries: 20 },
      ports: [{ host: port, container: 7, mode: 'ingress' }],
    });
    holder = Number((await cluster.untilRunning(1, 'echo')).node.slice('node'.length));
  });
  afterAll(() => cluster.dispose());

  it('resolves a task on every peer, and with task-org resolve', async () => {
    await eventually(() => lookUp('Echo')).toEqual(nodes.map(() => ip(holder)));
    const { stdout } = await cluster.cli(2, ['resolve', '-q', '--type', 'srv', 'echo']);
    expect(stdout).toBe(`0.echo.${DEFAULT_DOMAIN}:${port}\n`);
    expect(await cluster.call(2, 'GET', '/v1/resolve?name=nobody')).toMatchObject({ status: 'NXDOMAIN' });
    await expect(cluster.call(2, 'GET', '/v1/resolve?name=a..b')).rejects.toThrow('expected a DNS name');
  });

  it('fails to start a stack whose port is taken on another machine', async () => {
    const other = createServer();
    const taken = await listen(other, { host: ip(3), port: 0 }, 1);
    const web = {
      name: 'web',
      stack: 'shop',
      runtime: 'process',
      command: [process.execPath, '-e', SERVER],
      ports: [{ host: taken, container: 7, mode: 'ingress' }],
    };
    await cluster.call(1, 'PUT', '/v1/stacks/shop', { tasks: [web] });
    const compose = (verb: string) => cluster.cli(1, ['compose', '-p', 'shop', verb]);
    expect(await compose('restart')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining(`web: port ${taken}/tcp cannot be opened on node3: the port is in use`),
    });
    await once(other.close(), 'close');
    await eventually(() => cluster.call(1, 'GET', '/v1/network/ports')).toEqual({
      machines: nodes.map((node) => ({ node: `node${node}`, closed: [] })),
    });
    await compose('down');
  });

  it('drops no lookup and no connection while an agent is killed and restarts', async () => {
    const sockets = nodes.map(open);
    const pids = await Promise.all(sockets.map(pidBehind));
    const before = sidecars(holder);
    const said = cluster.peer(holder).text.length;
    cluster.killAgent(holder);
    let isBack = false;
    // This route replies once the new agent has configured the sidecar.
    const back = cluster
      .peer(holder)
      .says(/peer is up/, said)
      .then(() => cluster.call(holder, 'GET', '/v1/resolve?name=echo'))
      .finally(() => {
        isBack = true;
      });
    while (!isBack) {
      await delay(20);
      expect(await lookUp('echo')).toEqual(nodes.map(() => ip(holder)));
      expect(await lookUp('master')).not.toContain('');
      expect(await Promise.all(sockets.map(pidBehind))).toEqual(pids);
    }
    await back;
    expect(sidecars(holder)).toEqual(before);
  });

  it('restarts a killed sidecar', async () => {
    const [pid] = sidecars(1);
    process.kill(pid as number, 'SIGKILL');
    await eventually(() => sidecars(1)).not.toContain(pid);
    await eventually(() => lookUp('node2')).toEqual(nodes.map(() => ip(2)));
  });

  it('follows the master and the task through a power cut', async () => {
    const master = (await cluster.fleet.master()) as number;
    if (master !== holder) await cluster.cli(master, ['migrate', 'echo', '--to', `node${master}`]);
    await eventually(() => lookUp('echo')).toEqual(nodes.map(() => ip(master)));
    const old = await pidBehind(open(master));
    await cluster.kill(master);
    nodes = nodes.filter((node) => node !== master);
    await eventually(() => lookUp('master')).toBeOneOf(nodes.map((next) => [ip(next), ip(next)]));
    await eventually(() => Promise.all(nodes.map(open).map(pidBehind))).not.toContain(old);
  });

  it('ends the sidecar with its peer, and answers without a quorum', async () => {
    const stopped = nodes.pop() as number;
    cluster.peer(stopped).child.kill('SIGKILL');
    await eventually(() => sidecars(stopped)).toEqual([]);
    expect(await lookUp('node1')).toEqual([ip(1)]);
  });
});
