import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { Fleet } from '#test/fixtures/fleet.ts';
import { launchPeer, peerDataDir } from '#chaos/scenario/host-peer.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { apiSocket, peerCommand } from '#chaos/scenario/peer-command.ts';
import { ApiClient } from '#client/api-client.ts';
import { mountsStory } from '#test/fixtures/mounts-story.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const HOSTS = [1, 2, 3];
const TEST_MS = 120_000;
const dir = join(tmpdir(), 'tomnt');
let lab: HostLab;
let fleet: Fleet;

/** On the first host, next to its engine. Returns all output. */
function taskOrg(...args: string[]): Promise<string> {
  const dataDir = join(lab.homeInside, 'task-org');
  const [node = '', peer = ''] = peerCommand({ dataDir, name: 'node1', witness: false });
  return lab.run(1, [
    'sh',
    '-c',
    '"$@" 2>&1 || echo FAILED',
    'sh',
    node,
    join(dirname(peer), 'task-org.js'),
    '--data-dir',
    dataDir,
    ...args,
  ]);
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
    expect(await taskOrg('volume', 'import-docker', 'rows', 'db')).toContain('in use by the container old');
    await docker('rm', '-f', 'old');
    await taskOrg('volume', 'import-docker', 'rows', 'db');
    const elsewhere = ['--constraint', 'node.name==node2'];
    await taskOrg('run', '--wait', '--name', 'db', ...elsewhere, '-v', 'rows:/d', BUSYBOX_IMAGE, 'sleep', '999');
    expect(await taskOrg('exec', 'db', 'sh', '-c', 'cat /d/row; stat -c %u:%a /d')).toBe('42\n70:700\n');
  });

  it('compose imports a shared volume, fills another from the image, delivers edits and names conflicts', async () => {
    const project = join(lab.homeInside, 'blog');
    const shell = (script: string) => lab.run(1, ['sh', '-c', `mkdir -p ${project}/site; cd ${project}; ${script}`]);
    const compose = (...args: string[]) => taskOrg('compose', '-f', join(project, 'compose.yaml'), ...args);
    const service = (...volumes: string[]) => ({
      image: BUSYBOX_IMAGE,
      command: 'sleep 999',
      stop_signal: 'SIGKILL',
      volumes,
    });
    const a = { ...service('posts:/p', 'tools:/bin', './site:/site'), 'x-task-org': { mounts: { '/site': 'copied' } } };
    const services = { a, b: service('posts:/p', './site/x:/x:ro') };
    await shell(
      `echo '${JSON.stringify({ services, volumes: { posts: {}, tools: {} } })}' >compose.yaml; echo 1 | tee site/x site/y`,
    );
    await shell(`docker run --rm -v blog_posts:/p ${BUSYBOX_IMAGE} sh -c 'echo old >/p/post'`);
    expect(await compose('up', '-d')).not.toContain('FAILED');
    await taskOrg('exec', 'blog-a', 'sh', '-c', 'echo app >/site/y');
    await shell('echo 2 | tee site/x site/y');
    expect.soft(await compose('up', '-d')).toMatch(/site: conflicts in 1 file .*: y\n/);
    expect.soft(await taskOrg('exec', 'blog-b', 'cat', '/x')).toBe('1\n');
    expect.soft(await compose('up', '-d', '--use-project', `${project}/site`)).toContain('restore-files');
    expect.soft(await taskOrg('exec', 'blog-b', 'cat', '/p/post', '/x')).toBe('old\n2\n');
    expect.soft(await taskOrg('migrate', 'blog-b')).not.toContain('FAILED');
    await taskOrg('compose', '-p', 'blog', 'down', '-v', '--yes');
    expect.soft(await taskOrg('volume', 'ls', '-aq')).not.toMatch(/blog|files-/);
  });

  mountsStory(() => ({
    directory: join(dir, 'project'),
    image: BUSYBOX_IMAGE,
    client: (node) => new ApiClient({ host: apiSocket(peerDataDir(lab, node)) }),
    kill: (node) => lab.kill(node),
  }));
});
