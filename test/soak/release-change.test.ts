import { once } from 'node:events';
import { cpSync, mkdirSync, rmSync, symlinkSync, utimesSync, writeFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { expect, onTestFinished, test } from 'vitest';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { processesOfPeer } from '#chaos/scenario/processes-of-peer.ts';
import { until } from '#chaos/scenario/until.ts';
import { DEFAULT_DOMAIN } from '#features/network/service-network/model.ts';
import { VERSION } from '#model/version.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter, volumeServerPid } from '#test/fixtures/replicated-counter.ts';
import { resolverFor } from '#test/fixtures/resolver.ts';

const DIST = dirname(peerProgram());
const NODES = [1, 2, 3];
const ECHO = `require('net').createServer((s) => s.on('error', () => {}).pipe(s)).listen(process.env.PORT)`;
const ip = (node: number): string => `127.0.0.${10 + node}`;

async function echo(socket: Socket): Promise<Socket> {
  socket.write('?');
  await once(socket, 'data', { signal: AbortSignal.timeout(WAIT_MS) });
  return socket;
}

/** Uses one lasting connection, new connections and DNS, without retries, until `signal` is aborted. */
async function useMachine(host: string, port: number, dnsPort: number, signal: AbortSignal): Promise<void> {
  const lasting = connect(port, host).on('error', () => {});
  while (!signal.aborted) {
    await echo(lasting);
    (await echo(connect(port, host))).destroy();
    expect(await resolverFor(`${host}:${dnsPort}`).resolve4(`echo.${DEFAULT_DOMAIN}`)).toEqual([ip(3)]);
    await delay(10);
  }
  lasting.destroy();
}

/** Replaces the files in `dir`, as dpkg does. The releases differ in nothing but their id. */
function install(dir: string, id: string): string {
  rmSync(dir, { recursive: true, force: true });
  mkdirSync(dir);
  cpSync(DIST, join(dir, 'dist'), { recursive: true, filter: (path) => !/\.(map|d\.ts)$/.test(path) });
  for (const name of ['node_modules', 'package.json']) symlinkSync(join(DIST, '..', name), join(dir, name));
  utimesSync(join(dir, 'dist/volume-server.js'), 0, 0);
  writeFileSync(join(dir, 'release.json'), JSON.stringify({ id }));
  return join(dir, 'dist');
}

test.skipIf(lacks('soak', 'volumes'))(
  'a release of the same version replaces the sidecar and the volume server of the copy and of the primary, and no write, connection or lookup fails',
  { timeout: 600_000 },
  async () => {
    const cluster = new TestCluster();
    onTestFinished(() => cluster.dispose());
    const releaseDir = (node: number): string => join(cluster.dir, `release${node}`);
    const [port, dnsPort] = [await freePort(), await freePort()];
    // A service would otherwise read and create this machine's own file.
    const config = join(cluster.dir, 'peer.yaml');
    writeFileSync(config, '{}');
    for (const node of NODES)
      cluster.extras.set(node, {
        args: ['--config', config],
        programs: install(releaseDir(node), `${VERSION}-a`),
        host: ip(node),
        env: { TASK_ORG_SERVICE: '1', TASKORG_DNS_LISTEN: `${ip(node)}:${dnsPort}`, TASKORG_DNS_FORWARD: 'false' },
      });
    const sidecarReleases = (node: number): unknown[] =>
      processesOfPeer(undefined, cluster.dataDir(node))
        .map(commandLine)
        .flatMap((words) => words[words.indexOf(join(cluster.dataDir(node), 'net.sock')) + 1] ?? [])
        .filter((word) => word.startsWith(VERSION));
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    await cluster.call(1, 'POST', '/v1/tasks', {
      name: 'echo',
      runtime: 'process',
      command: [process.execPath, '-e', ECHO],
      constraints: ['node.name==node3'],
      healthCheck: { tcp: 7, interval: '500ms', retries: 20 },
      ports: [{ host: port, container: 7, mode: 'ingress' }],
    });
    await cluster.untilRunning(1, 'echo');
    const db = new Counter(cluster, 'db');
    db.via = 3;
    await db.run({ constraints: ['node.name!=node3'] });
    const inSync = () => db.untilState('in-sync', (names) => !names.includes('node3'));
    const { primary, replica } = await inSync();
    const done = new AbortController();
    onTestFinished(() => done.abort());
    const clients = Promise.allSettled(NODES.map((node) => useMachine(ip(node), port, dnsPort, done.signal)));
    for (const id of [`${VERSION}-b`, `${VERSION}-a`])
      for (const node of [replica, primary])
        await db.survives(async () => {
          install(releaseDir(node), id);
          await cluster.stop(node);
          await cluster.restart(node);
          await until(`the volume server of node${node} is of ${id}`, WAIT_MS, () =>
            commandLine(volumeServerPid(cluster, node)).some((word) => word.startsWith(`${id} `)),
          );
          await cluster.fleet.untilAlive(3);
          expect((await inSync()).primary).toBe(primary);
        });
    // The first sidecar has the lasting connection, and the second passes requests on to it.
    for (const node of [primary, replica]) await expect.poll(() => sidecarReleases(node)).toHaveLength(3);
    done.abort();
    expect((await clients).filter(({ status }) => status === 'rejected')).toEqual([]);
    for (const node of NODES) await expect.poll(() => sidecarReleases(node)).toEqual([`${VERSION}-a`]);
    await db.cli('volume', 'verify', 'db');
    await db.cli('migrate', 'db', '--to', `node${replica}`);
    await db.counts();
  },
);
