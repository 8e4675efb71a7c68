import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { cli } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A container without a volume, whose machine loses its power: what it changed in its own file system is there where it comes back.

/** Else it does not move with its memory before. */
const criu = !lacks('soak', 'criu-restore');
const WAIT_MS = 90_000;
/** Counts in its own files; the applet that it removes is the image's. */
const COUNTER = `rm -f /bin/zcat; i=$(cat /count 2>/dev/null || echo 0); echo "from $i"
while :; do i=$((i+1)); echo $i >/count.new; mv /count.new /count; sleep 0.05; done`;

describe.skipIf(lacks('soak', 'lab'))("a container's writable layer on real hosts", () => {
  it(criu ? 'outlives a move and a power cut, with its memory' : 'outlives a power cut', {
    timeout: 300_000,
  }, async () => {
    const prefix = 'tolayt';
    const lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), prefix),
      prefix,
      subnet: '10.74.0.0/24',
      docker: true,
      engineArgs: criu ? ['--experimental'] : [],
      // Docker Engine 28 cannot restore a container's memory.
      ...(criu && { engine: 'installed' }),
    });
    const fleet = fleetOnHosts(lab);
    const task = async () => (await fleet.client(1).tasks()).items.find(({ name }) => name === 'counter');
    const runsOn = (other: number): Promise<number> =>
      until(`it runs elsewhere than on node${other}`, WAIT_MS, async () => {
        const [slot] = (await fleet.tasks()).find(({ name }) => name === 'counter')?.slots ?? [];
        return slot?.state === 'running' && slot.node !== other && slot.node !== null && slot.node;
      });
    /** Asked of the engine, not inside: a backup may make the container stand still just then. */
    const ask = (node: number, command: string): Promise<string> =>
      lab.run(node, ['sh', '-c', `ID=$(docker ps --quiet); ${command}`]);
    const countOn = async (node: number): Promise<number> => Number(await ask(node, 'docker cp $ID:/count - | tar xO'));
    try {
      await lab.up();
      for (const host of [1, 2, 3]) await lab.loadImage(host, busyboxImage());
      await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
      await fleet.submit({
        ...{ name: 'counter', image: BUSYBOX_IMAGE, command: ['sh', '-c', COUNTER] },
        ...{
          backup: { every: criu ? '2s' : '500ms', what: criu ? 'memory' : 'layer' },
          constraints: ['node.name!=node1'],
        },
      });
      let first = await runsOn(1);
      const begun = Date.now();
      await until('what it has counted stands elsewhere', WAIT_MS, async () => {
        const data = (await task())?.data;
        return data !== undefined && data !== null && data.copies > 0 && (data.recoveryPointAt ?? 0) > begun + 1000;
      });
      const client = ['--data-dir', peerDataDir(lab, 1)];
      const file = join(tmpdir(), prefix, 'count');
      expect(await cli([...client, 'volume', 'cp', 'counter:/count', file])).toMatchObject({ code: 0 });
      expect(Number(readFileSync(file, 'utf8'))).toBeGreaterThan(0);
      if (criu) {
        const moved = await cli([...client, 'migrate', 'counter', '--memory']);
        expect(moved.stdout).toMatch(/-> node\d, .*, with its memory\n$/);
        first = await runsOn(first);
        // It did not begin there, and goes on counting.
        expect(await ask(first, 'docker logs $ID')).toBe('');
        const count = await countOn(first);
        await until('it counts', WAIT_MS, async () => (await countOn(first)) > count);
      }
      await lab.kill(first);
      const second = await runsOn(first);
      const logs = () => ask(second, 'docker logs $ID');
      if (!criu) await until('it has logged its start', WAIT_MS, async () => (await logs()) !== '');
      const said = await logs();
      // With its memory it did not even begin again.
      if (criu) expect(said).toBe('');
      else expect(Number(/from (\d+)/.exec(said)?.[1])).toBeGreaterThan(5);
      expect(await countOn(second)).toBeGreaterThan(5);
      expect(await ask(second, 'docker diff $ID')).toContain('D /bin/zcat');
    } finally {
      fleet.close();
      await lab.down();
    }
  });
});
