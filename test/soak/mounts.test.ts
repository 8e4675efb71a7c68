import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { Fleet } from '../../src/chaos/scenario/fleet.ts';
import { launchPeer, peerDataDir } from '../../src/chaos/scenario/host-peer.ts';
import { createHostLab } from '../../src/chaos/scenario/hosts/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '../../src/chaos/scenario/hosts/image.ts';
import type { HostLab } from '../../src/chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand } from '../../src/chaos/scenario/peer-command.ts';
import { ApiClient } from '../../src/client/api-client.ts';
import { mountsStory } from '../fixtures/mounts-story.ts';
import { lacks } from '../fixtures/prerequisites.ts';

const HOSTS = [1, 2, 3];
const TEST_MS = 120_000;
const dir = join(tmpdir(), 'tomnt');
let lab: HostLab;
let fleet: Fleet;

/** On the first host, next to its engine. */
function taskOrg(...args: string[]): Promise<string> {
  const dataDir = join(lab.homeInside, 'task-org');
  const [node = '', peer = ''] = peerCommand({ dataDir, name: 'node1', witness: false });
  return lab.run(1, [node, join(dirname(peer), 'task-org.js'), '--data-dir', dataDir, ...args]);
}

describe.skipIf(lacks('soak', 'lab'))('mounts of containers', { timeout: TEST_MS }, () => {
  beforeAll(async () => {
    lab = createHostLab({ hosts: HOSTS.length, dir, prefix: 'tomnt', subnet: '10.137.0.0/24', docker: true });
    fleet = new Fleet({
      socketPath: (node) => apiSocket(peerDataDir(lab, node)),
      launch: async (node, options) => void (await launchPeer(lab, node, options)),
    });
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
    await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  }, TEST_MS);
  afterAll(async () => {
    fleet.close();
    await lab.down();
  }, TEST_MS);

  it('a Docker volume is imported with its owners and modes, once nothing uses it', async () => {
    const docker = (...args: string[]) => lab.run(1, ['docker', ...args]);
    await docker('run', '-d', '--name', 'old', '-v', 'rows:/d', BUSYBOX_IMAGE, 'sleep', '999');
    await docker('exec', 'old', 'sh', '-c', 'echo 42 >/d/row; chown -R 70:70 /d; chmod 700 /d');
    await expect(taskOrg('volume', 'import-docker', 'rows', 'db')).rejects.toThrow('in use by old');
    await docker('rm', '-f', 'old');
    await taskOrg('volume', 'import-docker', 'rows', 'db');
    const elsewhere = ['--constraint', 'node.name==node2'];
    await taskOrg('run', '--wait', '--name', 'db', ...elsewhere, '-v', 'rows:/d', BUSYBOX_IMAGE, 'sleep', '999');
    expect(await taskOrg('exec', 'db', 'sh', '-c', 'cat /d/row; stat -c %u:%a /d')).toBe('42\n70:700\n');
  });

  mountsStory(() => ({
    directory: join(dir, 'project'),
    image: BUSYBOX_IMAGE,
    client: (node) => new ApiClient({ host: apiSocket(peerDataDir(lab, node)) }),
    kill: (node) => lab.kill(node),
  }));
});
