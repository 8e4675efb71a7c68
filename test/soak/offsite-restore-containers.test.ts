import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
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

// `restore --from` of a Compose project whose volumes are replicated. Files are read through the hosts' engines. The tests build
// on each other.

const HOSTS = [1, 2];
const WAIT_MS = 60_000;
const IMAGE = 'own:1';
const MAKE_IMAGE = `docker run --name seed --network none ${BUSYBOX_IMAGE} mkdir /own &&
  docker commit -c 'VOLUME /own' seed ${IMAGE} && docker rm seed`;
const IDLE = { image: IMAGE, command: ['sh', '-c', 'trap exit TERM; sleep 9999 & wait'] };
const PROJECT = {
  name: 'shop',
  'x-task-org': { backup: '1h' },
  services: {
    app: { ...IDLE, volumes: ['shared:/data'], depends_on: ['db'] },
    worker: { ...IDLE, volumes: ['shared:/data'] },
    db: { ...IDLE, volumes: ['rows:/data', './page:/page:ro'], secrets: ['password'], environment: { USER: 'shop' } },
  },
  volumes: { shared: {}, rows: {} },
  secrets: { password: { file: 'password' } },
};

describe.skipIf(lacks('lab', 'volumes'))('a stack restored into a living cluster', { timeout: 180_000 }, () => {
  const prefix = 'toofrc';
  const lab = createHostLab({ hosts: 2, dir: join(tmpdir(), prefix), prefix, subnet: '10.197.0.0/24', docker: true });
  const fleet = fleetOnHosts(lab);
  let cwd: string;

  async function taskOrg(line: string): Promise<string> {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const command = [...program, '--data-dir', `${lab.homeInside}/task-org`, ...line.split(' ')];
    const { code, stdout, stderr } = await lab.exec(1, command, { cwd, input: '', timeoutMs: 150_000 });
    expect(code, `${line}\n${stdout}${stderr}`).toBe(0);
    return stdout + stderr;
  }
  const restore = (what: string) => taskOrg(`restore ${what} --from ./export --key-file key --at now --yes`);
  const slotOf = async (task: string) =>
    (await fleet.client(1).request<TaskView>('GET', `/v1/tasks/shop-${task}`)).slots[0];
  /** Waits for a container that runs and is not paused for a backup. The script itself runs once. */
  async function inside(task: string, script: string): Promise<string> {
    const exec = `docker exec $(docker ps -qf name=^taskorg-shop-${task}) sh -c "$0"`;
    const { stdout, stderr } = await until(`${task} runs a command`, WAIT_MS, async () => {
      const slot = await slotOf(task);
      const host = HOSTS.find((one) => slot?.state === 'running' && nodeName(one) === slot.node);
      const result = host === undefined ? undefined : await lab.exec(host, ['sh', '-c', exec, `echo ran; ${script}`]);
      return result?.stdout.startsWith('ran\n') && result;
    });
    return (stdout.slice('ran\n'.length) + stderr).trim().replaceAll('\n', ' ');
  }
  async function write(text: string): Promise<void> {
    for (const task of ['app', 'db']) await inside(task, `echo ${text} | tee /data/row >/own/row`);
  }
  const read = () => Promise.all(['app', 'db'].map((task) => inside(task, 'cat /data/row /own/row')));
  const untilInSync = (task: string) =>
    until(`${task} is in sync`, WAIT_MS, async () => (await slotOf(task))?.replication?.state === 'in-sync');

  beforeAll(async () => {
    cwd = mkdtempSync(join(tmpdir(), `${prefix}-project-`));
    writeFileSync(join(cwd, 'compose.yaml'), JSON.stringify(PROJECT));
    writeFileSync(join(cwd, 'password'), 'secret\n');
    writeFileSync(join(cwd, 'page'), 'page\n');
    await lab.up();
    await lab.loadImage(1, busyboxImage());
    await lab.run(1, ['sh', '-c', MAKE_IMAGE]);
    await fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    await taskOrg('compose up -d --replication sync');
    for (const task of ['app.volumes', 'db']) await untilInSync(task);
    await write('old');
    await taskOrg('backup export --all --to export --key-file key');
  }, 240_000);
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') process.stdout.write(await taskOrg('ps -a --no-trunc'));
  });
  afterAll(async () => {
    await lab.down();
    rmSync(cwd, { recursive: true, force: true });
  });

  it('goes back as a whole, and forward again with writes that no backup had', async () => {
    await write('new');
    const output = await restore('--stack shop');
    expect(output).not.toContain('warning');
    expect(await read()).toEqual(['old old', 'old old']);
    await taskOrg(`${/task-org (restore --stack .*)\n/.exec(output)?.[1]} --yes`);
    expect(await read()).toEqual(['new new', 'new new']);
  });

  it("replaces one file in a member's image volume", async () => {
    await inside('app', 'echo late >/data/row');
    await restore('shop-app:/own/row');
    expect(await read()).toEqual(['late old', 'new new']);
  });

  it('comes back after its removal, with its secret, project file and image', async () => {
    await taskOrg('compose down -v');
    for (const host of HOSTS)
      await until('the image is gone', WAIT_MS, async () => {
        await lab.exec(host, ['docker', 'rmi', IMAGE]);
        return (await lab.run(host, ['docker', 'images', '-q', IMAGE])) === '';
      });
    await restore('--stack shop');
    expect(await read()).toEqual(['old old', 'old old']);
    expect(await inside('db', 'cat /run/secrets/password /page; echo $USER')).toBe('secret page shop');
    expect(await inside('app', 'ping -c 1 -W 5 db | grep -c "^PING db"')).toBe('1');
    await untilInSync('db');
  });
});
