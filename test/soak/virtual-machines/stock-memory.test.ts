import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { removeClusterCgroups } from '#adapters/process/replica-cgroup.ts';
import { apiSocket, peerCommand } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { MEMORY_MIN_MIB, SLICE_DROP_IN, UNIT } from '#features/cluster/local-install/unit.ts';
import { PeerClient } from '#test/fixtures/peer-client.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { makeRelease } from '#test/fixtures/release-artifacts.ts';
import { run, stockImage, writeFiles } from '#test/fixtures/stock-image.ts';
import { EMULATION_TIMEOUT_MS, SLOW_SETTINGS, StockMachine } from '#test/fixtures/stock-machine.ts';
import { WriteRecorder } from '#test/fixtures/write-recorder.ts';

// The stock machine runs out of memory and swap while it is the primary of a replicated volume. The other copy and the only vote
// are on `node1`, a peer on the machine's switch. The tests build on each other.

const SWITCH = 'tomemory-sw';
const [STOCK, OUTSIDE] = ['10.94.0.9', '10.94.0.254'];
const TIMEOUT_MS = 2 * EMULATION_TIMEOUT_MS;
const PROGRAMS = [
  ...(['program:qemu-system-x86_64', 'program:mmdebstrap', 'program:systemctl'] as const),
  ...(['program:ssh', 'program:dpkg-scanpackages'] as const),
];
const MIN_BYTES = MEMORY_MIN_MIB * 1024 ** 2;
const SLICE = '/sys/fs/cgroup/system.slice';
const GROUP = `${SLICE}/${UNIT}`;
const MGLRU = '/sys/kernel/mm/lru_gen/enabled';
const pidIn = (file: string): string => `$(cut -d ' ' -f 1 /var/lib/task-org/run/${file})`;
const [SUPERVISOR, AGENT, SERVER] = ['boot.lock', 'agent.pid', 'volume-server.pid'].map(pidIn);
/** PF_MEMALLOC_NOIO, in the ninth field of /proc/PID/stat. */
const NO_IO_FLAG = 0x80000;
const ADD_SWAP = 'fallocate -l 128M /swap && chmod 600 /swap && mkswap -q /swap && swapon /swap';
/** `tail` keeps its endless line in memory. Like a container, it runs beside the peer in system.slice. */
const EXHAUST_MEMORY = 'systemd-run --wait -p OOMScoreAdjust=1000 tail /dev/zero 2>&1 || true';
const ROUNDS = 2;

let dir: string;
let machine: StockMachine;
let recorder: WriteRecorder;
let node1: ChildProcess;
let client: PeerClient;
let clusterId: string | undefined;

const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: EMULATION_TIMEOUT_MS, interval: 2000 });
const numbers = async (script: string): Promise<number[]> => (await machine.sh(script)).split(/\s+/).map(Number);
const protection = () => numbers(`cat ${SLICE}/memory.min ${GROUP}/memory.min`);
const memoryFindings = async () =>
  (await machine.sh('task-org doctor --format json || true'))
    .split('\n')
    .map((line) => JSON.parse(line))
    .filter(({ check }) => check === 'memory');
const replication = async () => (await client.tasks()).items[0]?.slots[0]?.replication;
const reported = (kind: string, address: string, sinceMs = 0): string[] =>
  recorder
    .writesFrom(address, sinceMs)
    .flatMap(({ line }) => (line.startsWith(`${kind} `) ? [line.slice(kind.length + 1)] : []));
const untilWriting = (address: string, sinceMs = Date.now()) =>
  eventually(() => reported('synced', address, sinceMs).length).toBeGreaterThanOrEqual(5);

/** In namespaces of its own, so that its processes, mounts and leases end with it. */
function startNode1(): void {
  const log = openSync(join(dir, 'node1.log'), 'a');
  const argv = [
    ...['--pdeathsig', 'KILL', 'nsenter', `--net=/run/netns/${SWITCH}`, 'unshare', '--pid', '--mount-proc'],
    ...['--kill-child', 'sh', '-c', 'mount -t tmpfs run /run && { "$@" & wait; }', 'sh'],
    ...peerCommand({ dataDir: join(dir, 'node1'), name: 'node1' }),
    ...['--runtime', 'process', '--priority', '10', '--config', join(dir, 'local/etc/peer.yaml')],
  ];
  node1 = spawn('setpriv', argv, { stdio: ['ignore', log, log] });
  closeSync(log);
  client = new PeerClient(apiSocket(join(dir, 'node1')));
}

/** `unshare` must leave the mount namespace last. If the volume server did, it would wait for its own unmount for ever. */
async function killNode1(): Promise<void> {
  if (node1?.exitCode !== null || node1.signalCode !== null) return;
  await Promise.all([once(node1, 'exit'), run('pkill', '-KILL', '-P', String(node1.pid))]);
}

describe.skipIf(lacks('soak', 'volumes', ...PROGRAMS))(
  'a machine that runs out of memory',
  { timeout: TIMEOUT_MS },
  () => {
    beforeAll(async () => {
      dir = mkdtempSync(join(tmpdir(), 'tomemory-'));
      const usrLocal = join(dir, 'local');
      const image = await stockImage();
      await makeRelease(join(usrLocal, 'release'), { formats: ['tar', 'deb'] });
      await writeFiles(usrLocal, {
        'etc/peer.yaml': `${SLOW_SETTINGS}checks: { disabled: [peer-starved, disk-slow] }\n`,
      });
      await run('ip', 'netns', 'add', SWITCH);
      await run('ip', '-n', SWITCH, 'link', 'set', 'lo', 'up');
      await run('ip', '-n', SWITCH, 'link', 'add', 'br0', 'up', 'type', 'bridge');
      await run('ip', '-n', SWITCH, 'address', 'add', `${OUTSIDE}/24`, 'dev', 'br0');
      recorder = new WriteRecorder(SWITCH, OUTSIDE);
      machine = new StockMachine({
        image,
        dir,
        usrLocal,
        hostname: 'stock',
        namespace: SWITCH,
        gateway: OUTSIDE,
        address: STOCK,
      });
      await machine.start();
      startNode1();
      await until(
        'node1 is the master',
        EMULATION_TIMEOUT_MS,
        async () => (await client.cluster()).master !== null,
        500,
      );
      ({ clusterId } = await client.request<{ clusterId: string }>('GET', '/v1/version'));
      const options = `--join ${await client.createToken(1)} -- --runtime process --config /usr/local/etc/peer.yaml`;
      // Its time limits are too short for the emulator, but the peer starts all the same.
      await machine.sh(`${ADD_SWAP} && { sh /usr/local/release/install.sh ${options} || true; }`, TIMEOUT_MS);
      const isReady = async () =>
        (await client.nodes()).items.some(
          ({ name, status, condition }) => name === 'stock' && status === 'alive' && condition === 'ok',
        );
      await until('the machine has joined', EMULATION_TIMEOUT_MS, isReady, 2000);
    }, 2 * TIMEOUT_MS);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      console.log(readFileSync(join(dir, 'node1.log'), 'utf8').slice(-8000));
      const script = `cat ${GROUP}/memory.stat; dmesg | tail; journalctl -u ${UNIT} -n 60 -o cat`;
      console.log(await machine.sh(script, 60_000).catch(String));
    });
    afterAll(async () => {
      client?.close();
      recorder?.close();
      await machine?.destroy();
      await killNode1();
      if (clusterId !== undefined) await removeClusterCgroups(clusterId);
      await run('ip', 'netns', 'delete', SWITCH).catch(() => undefined);
      rmSync(dir, { recursive: true, force: true });
    });

    it('protects the unit and its slice, and an update gives that to a running peer of an earlier installation', async () => {
      expect(await protection()).toEqual([MIN_BYTES, MIN_BYTES]);
      expect(Math.min(...(await numbers(`cat ${SLICE}/memory.low ${GROUP}/memory.low`)))).toBeGreaterThan(0);
      const supervisor = await machine.sh(`echo ${SUPERVISOR}`);
      await machine.sh(`set -e; rm /etc/systemd/system/${SLICE_DROP_IN} /usr/lib/systemd/system/${SLICE_DROP_IN}
      sed -i /^Memory/d /etc/systemd/system/${UNIT}; systemctl daemon-reload`);
      await eventually(protection).toEqual([0, 0]);
      expect(await memoryFindings()).toMatchObject([
        { status: 'warning', remedy: expect.stringContaining('service update') },
      ]);

      await machine.sh('task-org service update');
      await eventually(protection).toEqual([MIN_BYTES, MIN_BYTES]);
      expect(await machine.sh(`cat ${GROUP}/memory.swap.max; echo ${SUPERVISOR}`)).toBe(`0\n${supervisor}`);
      expect(await memoryFindings()).toMatchObject([{ status: 'ok' }]);
    });

    it('keeps reclaim from waiting for I/O in every thread of the volume server and of its children', async () => {
      await client.submit(recorder.replicatedTask('writer'));
      await eventually(replication).toMatchObject({ state: 'in-sync' });
      if ((await replication())?.primary !== 'stock') await client.moveTask('writer', 'stock', EMULATION_TIMEOUT_MS);
      await untilWriting(STOCK);
      const flags = await numbers(
        `for pid in ${SERVER} $(pgrep -P ${SERVER} -f 'writeback|sleep'); do sed 's/.*) //' /proc/$pid/task/*/stat | cut -d ' ' -f 7; done`,
      );
      // The server's thread pool alone has 64.
      expect(flags.length).toBeGreaterThan(64);
      expect(flags.filter((flag) => (flag & NO_IO_FLAG) === 0)).toEqual([]);
    });

    it('keeps its peer, its volume server and the writer, and swaps none of the peer out', async () => {
      const processes = () =>
        machine.sh(`for pid in ${SUPERVISOR} ${AGENT} ${SERVER}; do ps -o pid=,lstart= $pid; done`);
      const [before, sinceMs] = [await processes(), Date.now()];
      for (let round = 0; round < ROUNDS; round++) {
        const begunMs = Date.now();
        expect(await machine.sh(EXHAUST_MEMORY)).toContain('oom-kill');
        expect(reported('synced', STOCK, begunMs)).not.toEqual([]);
        await untilWriting(STOCK);
      }
      expect(await processes()).toBe(before);
      // Every start of the writer reports what it found.
      expect([...reported('found', STOCK, sinceMs), ...reported('found', OUTSIDE, sinceMs)]).toEqual([]);
      const [swappedPages, peerSwapBytes] = await numbers(
        `sed -n 's/^pswpout //p' /proc/vmstat; cat ${GROUP}/memory.swap.peak`,
      );
      expect(swappedPages).toBeGreaterThan(0);
      expect(peerSwapBytes).toBe(0);
    });

    it("keeps the peer's pages when the kernel reclaims all that it can, but not without the slice's protection", async () => {
      // With the multi-generational LRU, only kswapd computes the protection, and a forced reclaim would use its last result.
      await machine.sh(`echo n >${MGLRU}`);
      // The write fails, because there is not that much to reclaim.
      const reclaim = async (): Promise<number> =>
        Number(
          await machine.sh(`echo 2G >/sys/fs/cgroup/memory.reclaim; sed -n 's/^pgsteal //p' ${GROUP}/memory.stat`),
        );
      // The first pass takes what exceeds the protection.
      const first = await reclaim();
      const second = await reclaim();
      await machine.sh(`echo 0 >${SLICE}/memory.min`);
      const unprotected = await reclaim();
      await machine.sh(`echo ${MIN_BYTES} >${SLICE}/memory.min; echo y >${MGLRU}`);
      console.log(`pages taken from the peer: ${second - first} with protection, ${unprotected - second} without`);
      expect(second - first).toBeLessThan((unprotected - second) / 4);
    });

    it('has every acknowledged write on the other copy after a power cut', async () => {
      await untilWriting(STOCK);
      await eventually(replication).toMatchObject({ state: 'in-sync', primary: 'stock' });
      const cutAtMs = Date.now();
      await machine.destroy();
      await untilWriting(OUTSIDE);
      const found = new Set(reported('found', OUTSIDE, cutAtMs));
      expect(reported('synced', STOCK).filter((line) => !found.has(line))).toEqual([]);
    });
  },
);
