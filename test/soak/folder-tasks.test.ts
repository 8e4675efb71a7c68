import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { OWNER_COMMAND } from '#model/task-mounts.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Two folder tasks and their users, each of which has a replicated volume of its own. The tests build on each other.

const HOSTS = [1, 2, 3];
const WAIT_MS = 90_000;
const IDLE = { image: BUSYBOX_IMAGE, command: ['sh', '-c', 'trap exit TERM; sleep 9999 & wait'] };
const folder = (name: string) => ({ name, command: OWNER_COMMAND, volumes: [`${name}:/${name}`] });
const mount = (from: string, more = {}) => ({ name: from, path: `/${from}`, from, ...more });
const TASKS = [
  folder('downloads'),
  folder('tv'),
  { ...IDLE, name: 'torrent', volumes: ['config:/config', mount('downloads')] },
  { ...IDLE, name: 'sorter', volumes: ['config:/config', mount('downloads'), mount('tv')] },
  { ...IDLE, name: 'player', restart: 'no', volumes: [mount('tv', { readOnly: true, subPath: 'shows' })] },
];
const NAMES = TASKS.map(({ name }) => name);

describe.skipIf(lacks('lab', 'volumes'))('a volume that other tasks mount', { timeout: 180_000 }, () => {
  const prefix = 'tofold';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.149.0.0/24', docker: true });
  const fleet = fleetOnHosts(lab);
  let entry = 1;

  function taskOrg(line: string): Promise<string> {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const command = [...program, '--data-dir', `${lab.homeInside}/task-org`, ...line.split(' ')];
    return lab.run(entry, command, { input: '', timeoutMs: 120_000 });
  }
  const slotOf = async (task: string) =>
    (await fleet.client(entry).request<TaskView>('GET', `/v1/tasks/${task}`)).slots[0];
  /** The one host on which all of them run. */
  const home = (not = 0): Promise<number> =>
    until('all run on one machine', WAIT_MS, async () => {
      const slots = await Promise.all(NAMES.map(slotOf));
      const runsAll = (host: number) => slots.every((one) => one?.state === 'running' && one.node === nodeName(host));
      return HOSTS.find((host) => host !== not && runsAll(host));
    });
  const untilFailsOver = (): Promise<unknown> =>
    until('all would fail over', WAIT_MS, async () => {
      const path = `/v1/nodes/${nodeName(await home())}/what-if`;
      const { items } = await fleet.client(entry).request<{ items: { to: string | null }[] }>('GET', path);
      return items.length === NAMES.length && items.every(({ to }) => to !== null);
    });
  /** Waits for a container that is not paused for a backup. The script itself runs once. */
  async function inside(task: string, script: string): Promise<string> {
    const exec = `docker exec $(docker ps -qf label=org.task-org.name=${task}) sh -c "$0"`;
    const { stdout, stderr } = await until(`${task} runs a command`, WAIT_MS, async () => {
      const result = await lab.exec(await home(), ['sh', '-c', exec, `echo ran; ${script}`]);
      return result.stdout.startsWith('ran\n') && result;
    });
    return (stdout.slice('ran\n'.length) + stderr).trim();
  }

  beforeAll(async () => {
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
    fleet.hasDefaults = true;
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  }, 180_000);
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') process.stdout.write(await taskOrg('ps -a --no-trunc'));
  });
  afterAll(() => lab.down());

  it('shows the same files to all users, and is not part of their data', async () => {
    for (const task of TASKS) await fleet.client(entry).request('POST', '/v1/tasks', task);
    await inside('torrent', 'echo one >/downloads/one; echo own >/config/own');
    await inside('sorter', 'cp /downloads/one /tv/shows/');
    expect(await inside('player', 'cat /tv/one; touch /tv/two')).toMatch(/^one\n.*Read-only/);
    await taskOrg('backup now torrent');
    await taskOrg('backup now tv');
    await taskOrg('backup now sorter');
    await taskOrg('try sorter --check');
    await inside('torrent', 'echo two >/downloads/two; rm /config/own');
    await taskOrg('restore torrent --at now --yes');
    expect(await inside('torrent', 'cat /config/own /downloads/two | xargs')).toBe('own two');
    await expect(taskOrg('rm -f tv')).rejects.toThrow('the volume of tv is mounted by player, sorter');
  });

  it('stops its users for a restore, and starts them again', async () => {
    await inside('sorter', 'rm /tv/shows/one');
    await taskOrg('restore tv --at now --yes');
    expect(await inside('player', 'cat /tv/one')).toBe('one');
  });

  it('fails over with all of them and their last writes', async () => {
    await untilFailsOver();
    const victim = await home();
    entry = HOSTS.find((host) => host !== victim) as number;
    await inside('sorter', 'for f in /config/last /downloads/last /tv/shows/last; do echo last >$f; done; sync');
    fleet.setReachable([victim], false);
    await lab.kill(victim);
    await home(victim);
    expect(await inside('sorter', 'cat /config/last /downloads/last | xargs')).toBe('last last');
    expect(await inside('player', 'cat /tv/last')).toBe('last');
  });

  it('migrates with any of them', async () => {
    const from = await home();
    await inside('torrent', 'echo moved | tee /config/moved >/downloads/moved');
    await taskOrg('migrate torrent');
    await home(from);
    expect(await inside('torrent', 'cat /config/moved /downloads/moved | xargs')).toBe('moved moved');
  });

  it('says that a tied writer keeps the others on its machine', async () => {
    await fleet
      .client(entry)
      .request('POST', '/v1/tasks', { ...IDLE, name: 'tuner', onNodeLoss: 'wait', volumes: [mount('tv')] });
    await inside('tuner', 'true');
    await expect(taskOrg('migrate torrent')).rejects.toThrow('runs with tuner, which stays on its machine');
    const path = `/v1/nodes/${nodeName(await home())}/what-if`;
    expect(JSON.stringify(await fleet.client(entry).request('GET', path))).toContain('it stays with tuner');
  });
});
