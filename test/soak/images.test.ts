import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { fleetOnHosts } from '../../src/chaos/scenario/host-peer.ts';
import { createHostLab } from '../../src/chaos/scenario/hosts/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '../../src/chaos/scenario/hosts/image.ts';
import { until } from '../../src/chaos/scenario/until.ts';
import { lacks } from '../fixtures/prerequisites.ts';

// An image that one host has, without a registry and without a hand: a task takes it along.

const WAIT_MS = 90_000;

describe.skipIf(lacks('lab'))('images on real hosts', () => {
  it('a task runs where its image was not', { timeout: 240_000 }, async () => {
    const prefix = 'toimgt';
    const lab = createHostLab({
      hosts: 2,
      dir: join(tmpdir(), prefix),
      prefix,
      subnet: '10.73.0.0/24',
      docker: true,
    });
    const fleet = fleetOnHosts(lab);
    try {
      await lab.up();
      await lab.loadImage(1, busyboxImage());
      await fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
      const common = { runtime: 'docker', constraints: ['node.name==node2'], onPartition: 'keep' } as const;
      const command = ['sleep', '1000000'];
      await fleet.submit({ ...common, name: 'traveller', image: BUSYBOX_IMAGE, command });
      await fleet.submit({ ...common, name: 'nobody', image: 'nobody/has:1', command });
      const slot = await until('it runs on node2', WAIT_MS, async () => {
        const [first] = (await fleet.tasks()).find(({ name }) => name === 'traveller')?.slots ?? [];
        return first?.state === 'running' && first;
      });
      expect(slot.node).toBe(2);
      expect(await lab.run(2, ['docker', 'image', 'ls', '--quiet', BUSYBOX_IMAGE])).not.toBe('');
      const nobody = (await fleet.client(1).tasks()).items.find(({ name }) => name === 'nobody');
      expect(nobody?.error).toContain('no machine has');
    } finally {
      fleet.close();
      await lab.down();
    }
  });
});
