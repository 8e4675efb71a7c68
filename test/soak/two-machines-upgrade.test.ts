import { execFile } from 'node:child_process';
import { mkdirSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { TaskOrgClient } from '#entry/index.ts';
import type { IssuedToken } from '#features/cluster/api-access/model.ts';
import type { TieBreakerView } from '#model/tie-breaker.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, PREVIOUS_VERSION, releaseDist } from '#test/fixtures/releases.ts';
import { Counter, volumeServerPid } from '#test/fixtures/replicated-counter.ts';
import { describeTree } from '#test/fixtures/trees.ts';

// Two machines of the previous release with a tie-breaker are upgraded one at a time. Each test continues from the one before.
// `db` writes throughout and is judged by what it has acknowledged. `album` is restored, and judged by reading its files.

const PAIR = [1, 2];
const [RELEASED, CURRENT] = [releaseDist(PREVIOUS_RELEASE), dirname(peerProgram())];
const PASSWORDS = { owner: 'swordfish and chips', family: 'crème brûlée à deux' };
const NEEDED_BYTES = 100e6;
const LONG_MS = 3 * WAIT_MS;

const FILL = `mkdir -p album/2026 album/empty; cd album; head -c 3000000 /dev/urandom | split -b 200000 - 2026/photo-
  ln 2026/photo-aa cover; ln -s 2026 latest; echo notes >notes; chmod 600 notes`;
const EDIT = `cd album; rm cover 2026/photo-ab notes; mkdir notes; echo new >notes/new; mv 2026 renamed
  dd if=/dev/urandom of=renamed/photo-ac bs=1000 count=1 conv=notrunc 2>/dev/null`;

describe.skipIf(lacks('soak', 'release', 'volumes'))(
  'two machines of the previous release',
  { timeout: 600_000 },
  () => {
    let cluster: TestCluster;
    let db: Counter;
    let album: Counter;
    let nas: string;
    /** What the release made. */
    let released: {
      readonly session: string;
      readonly apiToken: string;
      readonly need: TaskView['need'];
      readonly backup: string;
      readonly tree: readonly string[];
    };

    beforeAll(() => {
      cluster = new TestCluster(PATIENT_LEASES);
      [db, album] = [new Counter(cluster, 'db'), new Counter(cluster, 'album')];
      nas = join(cluster.dir, 'nas');
    });
    afterAll(() => cluster.dispose());

    const install = (node: number, programs: string) =>
      cluster.extras.set(node, { programs, args: ['--set', `allow=${nas}`] });
    const version = async (): Promise<number> => (await cluster.cluster(db.via)).version.current;
    const url = (node: number): string =>
      `http://127.0.0.1:${readFileSync(join(cluster.dataDir(node), 'api.port'), 'utf8').trim()}`;
    const whoami = (node: number, token: string) => new TaskOrgClient({ hosts: [url(node)], token }).whoami();
    const signIn = (node: number, user: string, password: string) =>
      new TaskOrgClient({ hosts: [url(node)] }).json<IssuedToken>('POST', '/v1/session', { user, password });
    const inAlbum = (script: string) => taskOrg(db.via, ['exec', 'album', 'sh', '-ec', `cd data; ${script}`]);
    const treeOn = (node: number): string[] => describeTree(join(album.dataOn(node), 'album'));
    const claims = (): string[] =>
      readdirSync(nas, { recursive: true, encoding: 'utf8' }).filter((path) => path.endsWith('.claim'));

    /** Runs the command line of the release that is installed on that machine. */
    async function taskOrg(node: number, args: readonly string[], input = ''): Promise<string> {
      const program = join(cluster.extras.get(node)?.programs ?? '', 'task-org.js');
      const run = promisify(execFile)(process.execPath, [program, '--data-dir', cluster.dataDir(node), ...args]);
      run.child.stdin?.on('error', () => {}).end(input);
      return (await run).stdout.trim();
    }

    /** Waits until either machine may fail, and returns the machine of `album`. */
    async function untilWhole(): Promise<number> {
      for (const node of PAIR)
        await expect
          .poll(() => cluster.call<TieBreakerView>(node, 'GET', '/v1/cluster/tie-breaker'), { timeout: LONG_MS })
          .toMatchObject({ state: 'ready' });
      await db.counts();
      await db.inSync();
      await cluster.untilRunning(db.via, 'album');
      return (await album.inSync()).primary;
    }

    async function moveTo(node: number, task: Counter): Promise<void> {
      if ((await task.inSync()).primary !== node) await taskOrg(node, ['migrate', task.name, '--to', `node${node}`]);
      await expect.poll(async () => (await task.inSync()).primary, { timeout: LONG_MS }).toBe(node);
      await untilWhole();
    }

    async function upgrade(node: number): Promise<void> {
      install(node, CURRENT);
      await db.survives(async () => {
        await cluster.stop(node);
        await cluster.restart(node);
        await until(`node${node} has the new volume server`, WAIT_MS, () =>
          commandLine(volumeServerPid(cluster, node)).includes(join(CURRENT, 'volume-server.js')),
        );
        await untilWhole();
      });
    }

    async function expectRestores(askedAt: number): Promise<void> {
      await inAlbum(EDIT);
      expect(treeOn(await untilWhole())).not.toEqual(released.tree);
      await taskOrg(askedAt, ['restore', 'album', '--backup', released.backup, '--yes']);
      await cluster.untilRunning(askedAt, 'album');
      expect(treeOn(await untilWhole())).toEqual(released.tree);
    }

    test('are set up by the release', async () => {
      mkdirSync(nas);
      for (const node of PAIR) install(node, RELEASED);
      for (const task of [db, album]) task.waitMs = LONG_MS;
      await cluster.fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
      await expect.poll(version).toBe(PREVIOUS_VERSION);
      const hold = `globalThis.held = Buffer.alloc(${NEEDED_BYTES}, 1); setInterval(() => {}, 1000)`;
      await cluster.fleet.submit(sleeper('measured', { command: [process.execPath, '-e', hold] }));
      await taskOrg(1, ['cluster', 'tie-breaker', 'set', nas]);
      await taskOrg(1, ['user', 'add', 'owner', '--role', 'admin', '--password-stdin'], PASSWORDS.owner);
      await taskOrg(1, ['user', 'add', 'family', '--role', 'viewer', '--password-stdin'], PASSWORDS.family);
      const session = (await signIn(1, 'owner', PASSWORDS.owner)).token;
      const apiToken = await taskOrg(1, ['api-token', 'create', 'ci', '--role', 'operator']);

      const backup = { every: '1h' };
      await db.run({ backup });
      await cluster.fleet.submit(sleeper('album', { volumes: ['data:/data'], replication: 'sync', backup }));
      const primary = await untilWhole();
      await inAlbum(FILL);
      const tree = treeOn(primary);
      await taskOrg(1, ['backup', 'now', 'album']);
      const pinned = (await cluster.client(1).backups('album')).items.filter((one) => one.pinned);
      expect(pinned).toHaveLength(1);

      // The task stays stopped from here on, so the upgraded peers cannot measure it again.
      await expect
        .poll(async () => (await cluster.task(1, 'measured'))?.need?.memoryBytes ?? 0, { timeout: LONG_MS })
        .toBeGreaterThan(NEEDED_BYTES);
      await taskOrg(1, ['stop', 'measured']);
      const { need } = await cluster.untilTask(1, 'measured', ({ state }) => state === 'stopped', 'stopped');
      expect(need?.memoryBytes).toBeGreaterThan(NEEDED_BYTES);
      released = { session, apiToken, need, backup: pinned[0]?.id ?? '', tree };
    });

    test('keep their tasks running while the first is upgraded', async () => {
      await upgrade(2);
      expect(await version()).toBe(PREVIOUS_VERSION);
      for (const node of PAIR) expect(await whoami(node, released.session)).toMatchObject({ name: 'owner' });
    });

    test.each([
      ['the previous release', 1],
      ['this build', 2],
    ])('restore a volume whose primary runs %s, asked at either peer', async (_, primary) => {
      for (const askedAt of PAIR) {
        await moveTo(primary, album);
        await expectRestores(askedAt);
      }
      await moveTo(3 - primary, album);
      expect(treeOn(3 - primary)).toEqual(released.tree);
    });

    test('raise the version once the second is upgraded, and keep users, sessions, tokens and needs', async () => {
      await upgrade(1);
      await expect.poll(version).toBe(RECORDS_VERSION);
      for (const node of PAIR) {
        expect(await whoami(node, released.session)).toMatchObject({ name: 'owner', role: 'admin' });
        expect(await whoami(node, released.apiToken)).toMatchObject({ name: 'ci', role: 'operator' });
        for (const [name, password] of Object.entries(PASSWORDS))
          expect(await whoami(node, (await signIn(node, name, password)).token)).toMatchObject({ name });
        await expect(signIn(node, 'owner', PASSWORDS.family)).rejects.toMatchObject({ code: 'unauthorized' });
        expect((await cluster.task(node, 'measured'))?.need).toEqual(released.need);
      }
    });

    test('restore the pinned backup of the release', async () => {
      const { items } = await cluster.client(1).backups('album');
      expect(items).toContainEqual(expect.objectContaining({ id: released.backup, pinned: true }));
      await expectRestores(1);
    });

    test("take over from the master through the release's store, with every acknowledged write", async () => {
      const master = (await cluster.fleet.master()) as number;
      const survivor = 3 - master;
      for (const task of [db, album]) await moveTo(master, task);
      expect(await cluster.fleet.master()).toBe(master);
      const [before, starts] = [claims(), db.reported('start').length];
      for (const task of [db, album]) task.via = survivor;
      await cluster.kill(master);

      await until('the survivor starts the counter', LONG_MS, () => db.reported('start').length > starts);
      await db.counts();
      await expect
        .poll(async () => (await cluster.task(survivor, 'album'))?.slots[0], { timeout: LONG_MS })
        .toMatchObject({ node: `node${survivor}`, state: 'running' });
      expect(treeOn(survivor)).toEqual(released.tree);
      expect(claims().filter((path) => !before.includes(path))).toHaveLength(1);
      expect(await whoami(survivor, released.session)).toMatchObject({ name: 'owner' });

      await cluster.restart(master);
      await untilWhole();
      expect(db.reported('error')).toEqual([]);
    });
  },
);
