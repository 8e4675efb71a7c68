import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// What Docker users expect of volumes, when those are replicated. Files are read through the hosts' engines. The tests build on
// each other.

const HOSTS = [1, 2, 3];
const WAIT_MS = 60_000;
const IMAGE = 'seeded:1';
const OWNER = 'shop-app.volumes';
const MAKE_IMAGE = `docker run --name seed --network none ${BUSYBOX_IMAGE} sh -c '
  mkdir -p /seed/sub /own && echo image >/seed/sub/file && echo image >/own/file &&
  chmod 750 /seed /own && chmod 640 /seed/sub/file /own/file && chown -R 1000:1001 /seed /own' &&
  docker commit -c 'VOLUME /own' -c 'USER 1000:1001' seed ${IMAGE} && docker rm seed && sync`;
const IDLE = { image: IMAGE, command: ['sh', '-c', 'trap exit TERM; sleep 9999 & wait'] };
const SOLO = { ...IDLE, name: 'solo', volumes: ['data:/seed'], replication: 'sync' };
const PROJECT = {
  name: 'shop',
  services: {
    app: { ...IDLE, user: '0', volumes: ['shared:/seed', './site:/site'] },
    worker: { ...IDLE, volumes: ['shared:/seed'] },
  },
  volumes: { shared: {} },
};

describe.skipIf(lacks('lab', 'volumes'))('Docker volumes in a replicated volume', { timeout: 180_000 }, () => {
  const prefix = 'torepm';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.147.0.0/24', docker: true });
  const fleet = fleetOnHosts(lab);
  let cwd: string;
  let entry = 1;

  const shell = (host: number, script: string): Promise<string> => lab.run(host, ['sh', '-c', script], { cwd });
  function taskOrg(line: string): Promise<string> {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const command = [...program, '--data-dir', `${lab.homeInside}/task-org`, ...line.split(' ')];
    return lab.run(entry, command, { cwd, input: '', timeoutMs: 120_000 });
  }
  const view = (task: string): Promise<TaskView> => fleet.client(entry).request<TaskView>('GET', `/v1/tasks/${task}`);
  const untilInSync = (task: string) =>
    until(`${task} is in sync`, WAIT_MS, async () => (await view(task)).slots[0]?.replication?.state === 'in-sync');
  const hostOf = (task: string, not = 0): Promise<number> =>
    until(`${task} runs`, WAIT_MS, async () => {
      const [slot] = (await view(task)).slots;
      return slot?.state === 'running' && HOSTS.find((host) => host !== not && nodeName(host) === slot.node);
    });
  /** Waits for a container that runs and is not paused for a backup. The script itself runs once. */
  async function inside(task: string, script: string): Promise<string> {
    const exec = `docker exec $(docker ps -qf name=^taskorg-${task}) sh -c "$0"`;
    const { stdout, stderr } = await until(`${task} runs a command`, WAIT_MS, async () => {
      const result = await lab.exec(await hostOf(task), ['sh', '-c', exec, `echo ran; ${script}`]);
      return result.stdout.startsWith('ran\n') && result;
    });
    return (stdout.slice('ran\n'.length) + stderr).trim();
  }
  const submit = (document: object) => fleet.client(entry).request('POST', '/v1/tasks', document);

  beforeAll(async () => {
    cwd = mkdtempSync(join(tmpdir(), `${prefix}-project-`));
    mkdirSync(join(cwd, 'site'));
    writeFileSync(join(cwd, 'site/page'), 'project\n');
    writeFileSync(join(cwd, 'compose.yaml'), JSON.stringify(PROJECT));
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
    await shell(1, `${MAKE_IMAGE} && docker save -o image.tar ${IMAGE}`);
    await Promise.all([2, 3].map((host) => lab.loadImage(host, join(cwd, 'image.tar'))));
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  });
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') process.stdout.write(await taskOrg('ps -a --no-trunc'));
  });
  afterAll(async () => {
    await lab.down();
    rmSync(cwd, { recursive: true, force: true });
  });

  it("fills a volume and the image's own from the image, for a user other than root", async () => {
    await submit(SOLO);
    await untilInSync('solo');
    expect(await inside('solo', 'stat -c "%u:%g %a" /seed /seed/sub/file /own /own/file | xargs')).toBe(
      '1000:1001 750 1000:1001 640 1000:1001 750 1000:1001 640',
    );
    expect(await inside('solo', 'echo solo >>/seed/sub/file; echo solo >>/own/file; sync /own/file')).toBe('');
    expect(await inside('solo', 'grep -cE "^/dev/loop[0-9]+ /(seed|own) ext4" /proc/mounts')).toBe('2');
  });

  it('copies files out and in, and passes a check', async () => {
    await taskOrg('backup now solo');
    await taskOrg('volume cp solo:/own/file copied');
    expect(await shell(entry, 'cat copied')).toBe('image\nsolo\n');
    await taskOrg('try solo --check');
    await inside('solo', 'echo late >/seed/late');
    await taskOrg('stop solo');
    await taskOrg('volume cp copied solo:/seed/');
    await taskOrg('start solo');
    expect(await inside('solo', 'cat /seed/copied /seed/late /own/file | xargs')).toBe('image solo late image solo');
  });

  it('mounts a part of a volume, and read-only', async () => {
    const part = { name: 'data', path: '/part', subPath: 'sub' };
    await submit({ ...IDLE, name: 'reader', group: 'solo', volumes: ['data:/seed:ro', part] });
    expect(await inside('reader', 'echo reader >>/part/file; xargs </seed/sub/file')).toBe('image solo reader');
    expect(await inside('reader', 'touch /seed/new')).toContain('Read-only file system');
    await inside('reader', 'echo reader >>/own/file');
  });

  it("keeps a member's image volume in use while its owner is not replicated", async () => {
    await taskOrg('volume convert solo --to none');
    await inside('reader', 'echo plain >/own/plain');
    await shell(await hostOf('solo'), 'docker volume ls -qf dangling=true | xargs -r docker volume rm');
    await taskOrg('volume convert solo --to sync');
    expect(await inside('reader', 'cat /own/file /own/plain | xargs')).toBe('image reader plain');
  });

  it('loses nothing to docker volume prune and docker volume rm', async () => {
    const host = await hostOf('solo');
    await taskOrg('stop solo');
    const pruned = 'docker container prune -f >/dev/null; docker ps -aq';
    await expect.poll(() => shell(host, pruned), { timeout: WAIT_MS }).toBe('');
    expect(await shell(host, 'docker volume ls -q')).toContain('shared');
    await shell(host, 'docker volume prune -f; docker volume ls -q | xargs -r docker volume rm');
    await taskOrg('start solo');
    expect(await inside('reader', 'cat /seed/sub/file /own/file | xargs')).toBe('image solo reader image reader');
  });

  it('deletes the data with the task, and reuses the engine volumes for the next task of that name', async () => {
    const names = async (host: number) => (await shell(host, 'docker volume ls -q')).match(/\S+-shared-\S+/g);
    const host = await hostOf('solo');
    const before = await names(host);
    await taskOrg('rm --force reader');
    await taskOrg('rm --force --volumes solo');
    await submit({ ...SOLO, constraints: [`node.name==${nodeName(host)}`] });
    expect(await inside('solo', 'cat /seed/sub/file /own/file | xargs')).toBe('image image');
    expect(await names(host)).toEqual(before);
    await taskOrg('rm --force --volumes solo');
  });

  it('takes along the image volume of a member that is stopped during the conversion', async () => {
    await taskOrg('compose up --wait');
    await inside('shop-worker', 'echo plain >>/own/file; ln /own/file /own/link');
    expect((await view('shop-worker')).unprotected).toEqual(['/own']);
    const from = await hostOf(OWNER);
    await taskOrg('stop shop-worker');
    await taskOrg(`volume convert ${OWNER} --to sync`);
    await taskOrg(`migrate ${OWNER}`);
    await hostOf(OWNER, from);
    await taskOrg('start shop-worker');
    expect((await view('shop-worker')).unprotected).toEqual([]);
    expect(await inside('shop-worker', 'cat /own/file | xargs; stat -c "%u:%g %a %h" /own /own/file')).toBe(
      'image plain\n1000:1001 750 2\n1000:1001 640 2',
    );
    expect(await inside('shop-app', 'cat /own/file')).toBe('image');
  });

  it("keeps a shared volume, a project bind and a member's image volume through a power cut", async () => {
    await untilInSync(OWNER);
    const victim = await hostOf(OWNER);
    entry = (victim % HOSTS.length) + 1;
    await inside('shop-app', 'echo app | tee -a /site/page >>/seed/sub/file; sync /site/page /seed/sub/file');
    await inside('shop-worker', 'echo replicated >>/own/file; sync /own/file');
    fleet.setReachable([victim], false);
    await lab.kill(victim);
    for (const task of ['shop-app', 'shop-worker']) await hostOf(task, victim);
    expect(await inside('shop-app', 'xargs </site/page')).toBe('project app');
    expect(await inside('shop-worker', 'cat /seed/sub/file /own/file | xargs')).toBe(
      'image app image plain replicated',
    );
  });

  it("moves the group with the member's files, which are in the owner's backup", async () => {
    await untilInSync(OWNER);
    const from = await hostOf(OWNER);
    await taskOrg('migrate shop-worker');
    await hostOf('shop-worker', from);
    await inside('shop-worker', 'echo moved >>/own/file');
    await taskOrg(`backup now ${OWNER}`);
    await taskOrg(`volume cp ${OWNER}:volume/task-org.members members`);
    expect(await shell(entry, 'cat members/shop-worker.0/*/file | xargs')).toBe('image plain replicated moved\n');
  });

  it('leaves the member its files when replication ends', async () => {
    await inside('shop-worker', 'echo last >>/own/file');
    await taskOrg('compose up --wait --replication none');
    await until('the volume is gone', WAIT_MS, async () => (await view(OWNER)).slots[0]?.replication === undefined);
    expect(await inside('shop-worker', 'xargs </own/file')).toBe('image plain replicated moved last');
  });
});
