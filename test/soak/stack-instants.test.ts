import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { StackHistory } from '#features/data/backup/schemas.ts';
import { createRng } from '#model/random.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { Album } from '#test/fixtures/album.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// An application and its database run on different machines under a writing client. Each round restores them to a random time, some
// after a restart or a power cut. Only what the services find at their starts judges the data.

/** The kinds of round repeat after ten. */
const ROUNDS = Number(process.env.SOAK_ROUNDS ?? 20);
const SEED = process.env.TEST_SEED ?? 'stack-instants';
const PREFIX = 'toinstant';
const WAIT_MS = 240_000;
const TASKS = ['album-app', 'album-db'];

describe.skipIf(lacks('soak', 'lab', 'volumes'))(`restores of a stack to random times, seed ${SEED}`, () => {
  const subnet = '10.197.0.0/24';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), PREFIX), prefix: PREFIX, subnet, docker: false });
  const fleet = fleetOnHosts(lab);
  const rng = createRng(SEED);
  let album: Album;
  const restored = new Set<string>();

  async function taskOrg(...args: string[]): Promise<string> {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const command = [...program, '--data-dir', join(lab.homeInside, 'task-org'), ...args];
    const { code, stdout, stderr } = await lab.exec(1, command, { timeoutMs: WAIT_MS });
    expect(code, stdout + stderr).toBe(0);
    return stdout + stderr;
  }
  const history = () => fleet.request<StackHistory>('GET', '/v1/stacks/album/backups');

  const machineOf = (task: string): Promise<string> =>
    until(`${task} runs in sync`, WAIT_MS, async () => {
      const [slot] = (await fleet.request<TaskView>('GET', `/v1/tasks/${task}`)).slots;
      return slot?.state === 'running' && slot.replication?.state === 'in-sync' && (slot.node ?? false);
    });

  async function separate(): Promise<void> {
    const [app, db] = await Promise.all(TASKS.map(machineOf));
    if (app === db) await taskOrg('migrate', 'album-db', '--to', app === 'node1' ? 'node2' : 'node1');
  }

  /** Waits until the client has been answered again, and an instant and then a later backup have been taken. */
  async function untilNewHistory(): Promise<void> {
    const before = album.acknowledged.length;
    const since = await until('the client uploads', WAIT_MS, () => album.acknowledged[before + 5]);
    const hasBoth = async () => {
      const { instants = [], items } = await history();
      const instant = instants.find(({ at }) => at > since);
      return instant && items.some(({ kept }) => kept.some(({ at }) => at > instant.at));
    };
    await until('a backup follows an instant', WAIT_MS, hasBoth, 250);
  }

  beforeAll(async () => {
    album = new Album();
    await lab.up();
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: '' });
    const backupOf = (role: string) => ({
      every: role === 'app' ? '700ms' : '1100ms',
      keep: { last: 60, minutely: 30 },
    });
    await fleet.request(
      'PUT',
      '/v1/stacks/album',
      album.stack((role) => ({ replication: 'sync', backup: backupOf(role) })),
    );
    await separate();
    album.startClient(10);
    await untilNewHistory();
  }, 600_000);
  afterAll(async () => {
    fleet.close();
    await lab.down();
    await album?.end();
  });

  const rounds = Array.from({ length: ROUNDS }, (_, index) => index + 1);
  it.each(rounds)('round %i leaves no row without its file', { timeout: 900_000 }, async (round) => {
    const task = rng.next() < 0.5 ? 'album-app' : 'album-db';
    if (round % 5 === 2) await taskOrg('restart', task);
    if (round % 10 === 4) {
      const host = Number((await machineOf(task)).replace('node', ''));
      fleet.setReachable([host], false);
      await lab.kill(host);
      await lab.start(host);
      await fleet.restart(host);
      await fleet.untilAlive(3);
    }
    await separate();
    await untilNewHistory();

    // Half of the times are recent, where backups that belong to no instant are still kept.
    const { instants = [] } = await history();
    const from = (round % 2 === 0 ? instants[0] : instants.at(-1))?.at ?? Number.NaN;
    const [since, at] = [Date.now(), rng.int(from, Date.now())];
    const plan = await taskOrg('restore', 'album', '--at', new Date(at).toISOString(), '--yes');
    const { rows, withoutFile } = await album.foundSince(since);
    const instant = /at one instant, (.*) \(/.exec(plan)?.[1];
    console.log(`round ${round}: ${rows.length} rows as of ${instant}, ${withoutFile.length} without a file`);
    expect(withoutFile, plan).toEqual([]);
    expect(rows.filter((row) => row > at)).toEqual([]);
    restored.add(`${rows.at(-1)}`);
  });

  it('restored many different states', () => {
    expect(restored.size).toBeGreaterThan(ROUNDS / 2);
  });
});
