import { mkdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { releaseDist } from '#test/fixtures/releases.ts';
import { rebootAllHosts } from '#test/fixtures/skip-releases.ts';

// Data that release 0.1.0 left in anonymous volumes. Each test continues from the one before.

const HOSTS = [1, 2];
const WAIT_MS = 40_000;
const TEST_MS = 240_000;
const IMAGE = 'taskorg/with-volume:1';
const IDLE = ['sh', '-c', 'trap exit TERM; sleep 9999 & wait'];

let lab: HostLab;
let fleet: Fleet;
let dist = releaseDist('0.1.0');
const peers = new Map<number, HostProcess>();

async function taskOrg(...args: string[]): Promise<string> {
  const command = [process.execPath, join(dist, 'task-org.js'), '--data-dir', join(lab.homeInside, 'task-org')];
  const { code, stdout, stderr } = await lab.exec(1, [...command, ...args], { input: '', timeoutMs: TEST_MS });
  expect(code, `task-org ${args.join(' ')}: ${stdout}${stderr}`).toBe(0);
  return stdout + stderr;
}

const run = (name: string, ...words: string[]) =>
  taskOrg('run', '--wait', '--name', name, '--on-node-loss', 'wait', ...words, ...IDLE);

const containerOf = (name: string, except = '') =>
  until(`a container of ${name} runs`, WAIT_MS, async () => {
    for (const host of HOSTS) {
      const id = (await lab.run(host, ['docker', 'ps', '--quiet', '--filter', `name=taskorg-${name}-`])).trim();
      if (id !== '' && id !== except) return { host, id };
    }
    return false;
  });

/** Retried, because a backup may have paused the container. */
async function inside(name: string, script: string): Promise<string> {
  const { stdout } = await until(`${script} succeeds in ${name}`, WAIT_MS, async () => {
    const { host, id } = await containerOf(name);
    const result = await lab.exec(host, ['docker', 'exec', id, 'sh', '-c', script]);
    return result.code === 0 && result;
  });
  return stdout.trim();
}

async function startReleasedCluster(): Promise<void> {
  lab = createHostLab({
    hosts: HOSTS.length,
    dir: join(tmpdir(), 'toivol'),
    prefix: 'toivol',
    subnet: '10.120.0.0/24',
    docker: true,
  });
  fleet = new Fleet({
    socketPath: (node) => apiSocket(peerDataDir(lab, node)),
    launch: async (node, options) => {
      mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
      const command = peerCommand({ dataDir: join(lab.homeInside, 'task-org'), name: nodeName(node), ...options });
      // The release refuses settings that it does not know.
      const program = ['env', '-u', 'TASKORG_TEST_SOAK', ...command.with(1, join(dist, 'task-org-peer.js'))];
      peers.set(node, await lab.spawn(node, 'peer', program));
    },
  });
  await lab.up();
  for (const host of HOSTS) {
    await lab.loadImage(host, busyboxImage());
    await lab.run(host, ['docker', 'create', '--name', 'base', BUSYBOX_IMAGE]);
    await lab.run(host, ['docker', 'commit', '--change', 'VOLUME /data', 'base', IMAGE]);
  }
  await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
}

describe.skipIf(lacks('release', 'lab'))("an image's VOLUME", { timeout: TEST_MS }, () => {
  beforeAll(startReleasedCluster, TEST_MS);
  afterAll(async () => {
    fleet.close();
    await lab.down();
  }, TEST_MS);

  it('is rescued by an upgrade and survives a restart', async () => {
    await Promise.all([run('db', '-v', 'conf:/conf', IMAGE), run('plain', IMAGE)]);
    for (const name of ['db', 'plain']) await inside(name, 'touch /data/rows');
    dist = dirname(peerProgram());
    await rebootAllHosts(lab, fleet, peers);
    for (const name of ['db', 'plain']) {
      await until(`${name} lists its volume`, WAIT_MS, async () =>
        (await taskOrg('inspect', name)).includes('image-data-'),
      );
      const { id } = await containerOf(name);
      await taskOrg('restart', name);
      await containerOf(name, id);
      expect(await inside(name, 'ls /data'), name).toBe('rows');
    }
  });

  it('moves with its task, which has got backups by default', async () => {
    await taskOrg('migrate', 'plain');
    expect(await inside('plain', 'ls /data')).toBe('rows');
  });

  it('stays in the backups while the task has an image without it', async () => {
    for (const image of [BUSYBOX_IMAGE, IMAGE]) {
      await taskOrg('rm', '-f', 'db');
      await run('db', '-v', 'conf:/conf', image);
    }
    expect(await inside('db', 'ls /data')).toBe('rows');
    await taskOrg('try', 'db', '--check');
  });

  it('is empty in a new task after rm --volumes, and is reported as unprotected without backups', async () => {
    await taskOrg('rm', '-f', '--volumes', 'plain');
    expect(await run('plain', '--backup', 'off', IMAGE)).toContain('/data is unprotected');
    expect(await inside('plain', 'ls /data')).toBe('');
    expect(await taskOrg('ps')).toMatch(/UNPROTECTED[\s\S]*plain.*\/data/);
    expect(await taskOrg('what-if', nodeName((await containerOf('plain')).host))).toMatch(
      /plain.*ON THIS MACHINE ALONE/,
    );
    await expect(taskOrg('migrate', 'plain')).rejects.toThrow('would stay behind');
  });
});
