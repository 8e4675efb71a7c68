import { readFileSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import { cli } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A task leaves host 2, the master, when its disks fill up, and then host 3 when its disks turn read-only. Host 1 is the client.
// Its backups are an hour apart, so only the hand-over can carry its writes. Each test continues from the one before.

const LAN = '10.149.0';
const TEST_MS = 240_000;
const WAIT_MS = 90_000;
const CURL = 'curl -s --noproxy "*" -m 2';

/** Answers `stored` once the number is on disk. Its files are served too. */
const SERVER = `mkdir -p /data/cgi-bin; cd /data
[ -e cgi-bin/add ] || printf '#!/bin/sh\\necho; printf "%%-511s\\\\n" $QUERY_STRING | dd of=/data/numbers bs=512 seek=$QUERY_STRING conv=notrunc,fsync 2>/dev/null && echo stored' >cgi-bin/add
chmod +x cgi-bin/add; exec httpd -f -p 0.0.0.0:80`;
const CLIENT = `n=0; while :; do for host in 2 3; do n=$((n + 1))
  [ "$(${CURL} ${LAN}.$host:8080/cgi-bin/add?$n)" = stored ] && echo $n >>/run/acknowledged; done; sleep 0.1; done`;
/** Takes whatever the peer frees. */
const EATER = 'while [ ! -e /run/enough ]; do cat /dev/zero >>$HOME/eaten; sleep 0.1; done 2>/dev/null; rm $HOME/eaten';

let lab: HostLab;
let fleet: Fleet;

const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: WAIT_MS, interval: 500 });
const sh = async (host: number, script: string): Promise<string> =>
  (await lab.exec(host, ['sh', '-c', script])).stdout.trim();
const run = (host: number, ...args: string[]) => cli(['--host', `unix:${fleet.socketPath(host)}`, ...args]);
const rowOf = async (host: number, askedOn = 1): Promise<string> =>
  (await run(askedOn, 'node', 'ls')).stdout.split('\n').find((line) => line.includes(`node${host}`)) ?? '';
const acknowledged = async (): Promise<string[]> => (await sh(1, 'cat /run/acknowledged')).split('\n');
const agentOf = (host: number): string => readFileSync(join(peerDataDir(lab, host), 'run/agent.pid'), 'utf8');
const reserveOf = (host: number): number => 512 * statSync(join(peerDataDir(lab, host), 'reserve')).blocks;
const digestOn = (host: number): Promise<string> => sh(1, `${CURL} -m 20 ${LAN}.${host}:8080/large | md5sum`);
const serves = (host: number): Promise<string> =>
  sh(1, `${CURL} -o /dev/null -w '%{http_code}' ${LAN}.${host}:8080/numbers`);

async function expectWrites(): Promise<void> {
  const before = (await acknowledged()).length;
  await until('writes are acknowledged', WAIT_MS, async () => (await acknowledged()).length > before + 5, 500);
}

async function expectMove(from: number, to: number, fault: () => Promise<unknown>): Promise<void> {
  const container = '$(docker ps -qf name=taskorg-db-)';
  await lab.run(from, [
    'sh',
    '-c',
    `docker exec ${container} dd if=/dev/urandom of=/data/large bs=1M count=40 conv=fsync`,
  ]);
  const [digest, agent] = [await digestOn(from), agentOf(from)];
  await expectWrites();
  await fault();
  await eventually(() => serves(to)).toBe('200');
  await expectWrites();
  const numbers = await acknowledged();
  const stored = new Set((await sh(1, `${CURL} ${LAN}.${to}:8080/numbers`)).match(/\d+/g));
  expect(numbers.filter((n) => !stored.has(n))).toEqual([]);
  expect(await digestOn(to)).toBe(digest);
  expect(await serves(from)).toBe('000');
  expect(agentOf(from)).toBe(agent);
  // Its own API answers, from records that are up to date.
  await eventually(async () => (await run(from, 'ps')).stdout).toMatch(new RegExp(`db .* node${to} +running`));
}

describe.skipIf(lacks('lab', 'program:curl'))("faults of a machine's disks", { timeout: TEST_MS }, () => {
  beforeAll(async () => {
    lab = createHostLab({ hosts: 3, dir: join(tmpdir(), 'todk'), prefix: 'todk', subnet: `${LAN}.0/24`, docker: true });
    fleet = fleetOnHosts(lab, (host) => (host === 2 ? ['--priority', '10'] : []));
    await lab.up();
    await Promise.all([2, 3].map((host) => lab.loadImage(host, busyboxImage())));
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    await fleet.request('POST', '/v1/tasks', {
      name: 'db',
      image: BUSYBOX_IMAGE,
      command: ['sh', '-c', SERVER],
      stopSignal: 'SIGKILL',
      ports: [{ host: 8080, container: 80 }],
      volumes: [{ name: 'data', path: '/data' }],
      constraints: ['node.name!=node1'],
      backup: { every: '1h' },
    });
    await lab.spawn(1, 'client', ['sh', '-c', CLIENT]);
    await expectWrites();
    if ((await serves(2)) !== '200') await run(1, 'migrate', 'db', '--to', 'node2');
    await until('host 2 serves', WAIT_MS, async () => (await serves(2)) === '200', 500);
    await until('host 2 leads', WAIT_MS, async () => (await fleet.master()) === 2, 500);
  }, TEST_MS);
  afterAll(async () => {
    fleet.close();
    await lab.down();
  }, TEST_MS);

  it('a full disk: the task moves with every write, and the peer survives', async () => {
    await eventually(() => reserveOf(2)).toBeGreaterThanOrEqual(32 * 2 ** 20);
    await expectMove(2, 3, async () => {
      await lab.disk(2, 'fill');
      await lab.spawn(2, 'eater', ['sh', '-c', EATER]);
    });
    expect(await rowOf(2)).toContain('is full');
    const agent = agentOf(2);
    // Changes to the records use up the reserve, until the store cannot be written at all.
    const api = new ApiClient({ host: `unix:${fleet.socketPath(1)}` });
    const filler = {
      name: 'filler',
      image: BUSYBOX_IMAGE,
      env: { A: 'a'.repeat(23_000) },
      constraints: ['node.name==none'],
    };
    await eventually(async () => {
      for (let i = 0; i < 10; i++) {
        await api.json('POST', '/v1/tasks', filler);
        await api.json('DELETE', '/v1/tasks/filler?force=true');
      }
      return reserveOf(2);
    }).toBe(0);
    expect(await fleet.master()).not.toBe(2);
    expect(agentOf(2)).toBe(agent);
  });

  it('the machine is ok again when space is freed', async () => {
    const agent = agentOf(2);
    await sh(2, 'touch /run/enough');
    await lab.disk(2, 'free');
    await eventually(() => rowOf(2)).toMatch(/ ok\b/);
    await eventually(() => reserveOf(2)).toBeGreaterThanOrEqual(32 * 2 ** 20);
    expect(agentOf(2)).toBe(agent);
  });

  it('a read-only disk: the task moves with every write, and the peer survives', async () => {
    await expectMove(3, 2, () => lab.disk(3, 'read-only'));
    expect(await rowOf(3, 3)).toContain('is read-only');
    expect((await run(1, 'backup', 'ls', 'db')).stdout).not.toMatch(/lost writes|undo point/);
  });

  it.skipIf(lacks('volumes'))('a replicated volume leaves a read-only disk with every write', async () => {
    fleet.setReachable([3], false);
    await lab.kill(3);
    await lab.start(3);
    await fleet.restart(3);
    await eventually(() => rowOf(3)).toMatch(/ ok\b/);
    expect(await run(1, 'volume', 'convert', 'db')).toMatchObject({ code: 0 });
    await eventually(async () => (await run(1, 'why', 'db')).stdout).toContain('in sync 2/2');
    await expectMove(2, 3, () => lab.disk(2, 'read-only'));
    expect((await run(1, 'why', 'db')).stdout).toMatch(/node2 (cannot write its replicated volumes|has a fault)/);
  });
});
