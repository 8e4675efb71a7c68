import { writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { branchContainers } from '#adapters/docker/branch-containers.ts';
import { LABEL } from '#adapters/docker/container-spec.ts';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { createHostLab, DEFAULT_IMAGE_STORE, type HostLab, NEWER_ENGINE_PATH } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { clusterId, nodeId } from '#model/ids.ts';
import { cli } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Host 1 is where the user builds, and has thousands of tags. Host 2 fetches, and keeps unused images for a few seconds only.

const WAIT_MS = 45_000;
const TAGS = 3000;

describe.skipIf(lacks('lab'))('images and containers that would pile up', { timeout: 120_000 }, () => {
  let lab: HostLab;
  let fleet: Fleet;
  const docker = (host: number, ...args: string[]) => lab.run(host, ['docker', ...args]);
  const build = (host: number, image: string, version = image) =>
    docker(host, 'commit', '--change', `ENV VERSION=${version}`, 'base', image);
  const tagsOn = async (host: number, filter = '') =>
    (await docker(host, 'images', '--format', '{{.Repository}}:{{.Tag}}'))
      .split('\n')
      .filter((t) => t.includes(filter));
  async function taskOrg(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await cli(['--data-dir', peerDataDir(lab, 2), ...args]);
    expect(code, stderr).toBe(0);
    return stdout;
  }
  async function run(name: string, image: string): Promise<void> {
    const command = ['sleep', '1000000'];
    await fleet.submit({ name, image, command, runtime: 'docker', stopGrace: '0s', constraints: ['node.name==node2'] });
    await until(`${name} runs`, WAIT_MS, async () => (await docker(2, 'ps', '-qf', `name=taskorg-${name}-`)) !== '');
  }
  async function addClutter(): Promise<void> {
    const tags = Array.from({ length: TAGS - 1 }, (_, index) => String(index + 1));
    if (DEFAULT_IMAGE_STORE === 'containerd') {
      // With this store, the engine takes over four minutes for these tags.
      const ctr = ['ctr', '--address', '/run/docker/containerd/containerd.sock', '--namespace', 'moby'];
      const names = ['0', ...tags].map((tag) => `docker.io/library/clutter:${tag}`);
      await lab.run(1, [...ctr, 'images', 'tag', ...names], { env: { PATH: NEWER_ENGINE_PATH }, timeoutMs: 180_000 });
      return;
    }
    const api = new EngineApi(lab.socketPath(1));
    for (const tag of tags)
      await api.call({ method: 'POST', path: '/images/clutter:0/tag', query: { repo: 'clutter', tag } });
  }

  beforeAll(async () => {
    const prefix = 'togrow';
    lab = createHostLab({ hosts: 2, dir: join(tmpdir(), prefix), prefix, subnet: '10.165.0.0/24', docker: true });
    fleet = fleetOnHosts(lab, (host) => (host === 2 ? ['--set', 'images.keepUnused=4s'] : []));
    await lab.up();
    for (const host of [1, 2]) {
      await lab.loadImage(host, busyboxImage());
      await docker(host, 'create', '--name', 'base', BUSYBOX_IMAGE, 'true');
    }
    for (const image of ['old:1', 'gone:1', 'stopped:1', 'pushed:1', 'renamed:1']) await build(1, image);
    await build(1, 'clutter:0');
    await addClutter();
    await fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  }, 240_000);
  afterAll(async () => {
    fleet?.close();
    await lab?.down();
  });

  it('runs an old image, a fresh build and any of thousands of tags on another machine', async () => {
    await run('old', 'old:1');
    await build(1, 'fresh:1');
    await run('fresh', 'fresh:1');
    await run('clutter', 'clutter:999');
    const rows = (await taskOrg('image', 'ls', '--format', 'json')).trim().split('\n');
    expect(rows.filter((row) => row.includes('"clutter:') && row.includes('node1'))).toHaveLength(TAGS);
  });

  it("removes what it fetched once nothing needs it, and nothing of the user's", async () => {
    await build(2, 'mine:1');
    await taskOrg('image', 'push', 'pushed:1', 'node2');
    for (const name of ['gone', 'stopped', 'renamed', 'mine']) await run(name, `${name}:1`);
    await docker(2, 'tag', 'renamed:1', 'keep:1');
    const id = (await docker(2, 'images', '-q', 'gone:1')).trim();
    await taskOrg('stop', 'stopped');
    await taskOrg('rm', '--force', 'gone', 'renamed', 'mine');
    const left = async () => (await tagsOn(2)).filter((tag) => /gone|renamed|invalid\/(mine|pushed)/.test(tag));
    await expect.poll(left, { timeout: WAIT_MS, interval: 1000 }).toEqual([]);
    expect(await docker(2, 'images', '-aq')).not.toContain(id);
    expect(await tagsOn(2)).toEqual(expect.arrayContaining(['stopped:1', 'old:1', 'mine:1', 'pushed:1', 'keep:1']));
    expect(await tagsOn(2, 'invalid/stopped')).toHaveLength(1);
    expect(await tagsOn(1)).toContain('gone:1');
  });

  it("removes an earlier revision's pinned tag with compose down --rmi", async () => {
    const file = join(lab.paths(1).home, 'compose.yaml');
    const web = { image: 'web:1', command: ['sleep', '1000000'], stop_grace_period: '0s', network_mode: 'none' };
    writeFileSync(file, JSON.stringify({ name: 'shop', services: { web } }));
    for (const version of ['one', 'two']) {
      await build(1, 'web:1', version);
      await taskOrg('compose', '-f', file, 'up', '-d', '--wait');
    }
    expect(await tagsOn(1, 'invalid/web')).toHaveLength(2);
    await taskOrg('compose', '-f', file, 'down', '--rmi', 'all');
    expect(await tagsOn(1, 'web')).toEqual([]);
  });

  it('tells branch containers with files from those without, and leaves their volumes', async () => {
    const labels = ['--label', `${LABEL.cluster}=c`, '--label', `${LABEL.node}=n`];
    const common = ['--network', 'none', '-v', 'kept:/var/app/data', ...labels, BUSYBOX_IMAGE, 'cp', '/bin/sh'];
    await docker(2, 'run', '--name', 'taskorg-branch-a', ...common, '/var/app/data/file');
    await docker(2, 'run', '--name', 'taskorg-branch-b', ...common, '/var/app/file');
    await docker(2, 'run', '--name', 'taskorg-replica', ...common, '/file');
    const owner = { clusterId: clusterId('c'), nodeId: nodeId('n') };
    const containers = branchContainers(new EngineApi(lab.socketPath(2)), owner);
    const signal = AbortSignal.timeout(WAIT_MS);
    const found = await containers.list(signal);
    expect(found.map(({ name, dataPaths }) => `${name}:${dataPaths}`).sort()).toEqual([
      'taskorg-branch-a:',
      'taskorg-branch-b:/var/app',
    ]);
    for (const { id } of found) await containers.remove(id, signal);
    expect(await containers.list(signal)).toEqual([]);
    expect(await docker(2, 'run', '--network', 'none', '-v', 'kept:/d', BUSYBOX_IMAGE, 'ls', '/d')).toBe('file\n');
  });
});
