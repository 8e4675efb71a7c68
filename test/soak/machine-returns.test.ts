import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { until } from '#chaos/scenario/until.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { taskOrgCommand } from '#test/bench/library-steps.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// What the absence of a machine costs a volume that is large enough to wait for it. Each test continues from the one before.

const HOSTS = [1, 2, 3];
const WAIT_MS = 170_000;
const LIBRARY_BYTES = 1100 * 2 ** 20;
const LITTLE_BYTES = LIBRARY_BYTES / 10;

describe.skipIf(lacks('soak', 'lab', 'volumes'))('a machine that returns', { timeout: 600_000 }, () => {
  const prefix = 'toaway';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.188.0.0/24', docker: false });
  const fleet = fleetOnHosts(lab, () => ['--set', 'data.keepFree=1GiB']);
  const library = join(lab.homeInside, 'task-org/mounts/library.0/data/volumes/library.0/data');
  let [first, second, spare] = [0, 0, 1];
  let checksums = '';

  const hostOf = (name: string | null | undefined): number => Number(name?.replace('node', ''));
  const inLibrary = (host: number, script: string) =>
    lab.run(host, ['sh', '-ec', `cd ${library}; ${script}`], { timeoutMs: WAIT_MS });
  const cli = (...args: string[]) => lab.run(spare, taskOrgCommand(lab, args), { timeoutMs: WAIT_MS });
  // A machine that has just booted has old records, and the spare one stays up.
  const list = async <T>(path: string) => (await fleet.client(spare).request<{ items: T[] }>('GET', path)).items;
  const task = async () => (await list<TaskView>('/v1/tasks'))[0];
  const holders = async () =>
    (await list<BackupView>('/v1/backups?task=library')).find(({ newest }) => newest)?.holders.map(hostOf);
  const sentBy = (host: number): number => lab.counters(host).txBytes;

  const untilCopiesOn = (primary: number, ...others: number[]) =>
    until(`host ${primary} runs it, with copies on [${others}]`, WAIT_MS, async () => {
      const { state, node, replication } = (await task())?.slots[0] ?? {};
      const inSync = replication?.inSync.map(hostOf).toSorted();
      return state === 'running' && hostOf(node) === primary && `${inSync}` === `${[primary, ...others].toSorted()}`;
    });

  async function addAndBackUp(host: number, name: string): Promise<void> {
    checksums += await inLibrary(host, `head -c 1000000 /dev/urandom >${name}; sync -f .; sha256sum ${name}`);
    await cli('backup', 'now', 'library');
  }

  async function cutPower(host: number): Promise<void> {
    fleet.setReachable([host], false);
    await lab.kill(host);
  }

  async function boot(host: number): Promise<void> {
    await lab.start(host);
    await fleet.restart(host);
  }

  async function expectProtected(): Promise<void> {
    expect(await holders()).toEqual([second, spare].toSorted());
    expect((await task())?.data).toMatchObject({ copies: 2, copiesWanted: 2 });
  }

  beforeAll(async () => {
    await lab.up();
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: '' });
    await fleet.submit({
      name: 'library',
      runtime: 'process',
      command: ['sleep', '9999'],
      volumes: ['data:/data'],
      replication: 'sync',
      backup: { every: '1h' },
    });
    const { primary, inSync } = await until('it runs with two copies', WAIT_MS, async () => {
      const { state, replication } = (await task())?.slots[0] ?? {};
      return state === 'running' && replication?.state === 'in-sync' && replication;
    });
    first = hostOf(primary);
    second = hostOf(inSync.find((name) => name !== primary));
    spare = HOSTS.find((host) => host !== first && host !== second) as number;
    // A backup that begins on a small volume is also stored on the task's machine, where it stays for ten minutes.
    // The first one must therefore be over before the library arrives.
    await until('the first backup is on every machine', WAIT_MS, async () => (await holders())?.length === 3);
    const fill = `head -c ${LIBRARY_BYTES} /dev/urandom | split -b 4M - photo-; sync -f .; sha256sum photo-*`;
    checksums = await inLibrary(first, fill);
    await untilCopiesOn(first, second);
    await cli('backup', 'now', 'library');
    expect(await holders(), await cli('backup', 'ls')).toEqual([second, spare].toSorted());
    // A copy is compared wherever it was written since its checkpoint, which follows within 30 s.
    await until('the writes are behind a checkpoint', WAIT_MS, async () => (await task())?.data?.verifiedAt);
  }, 600_000);
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail')
      for (const args of [['status'], ['why', 'library'], ['backup', 'ls'], ['events']])
        console.log(await cli(...args).catch(String));
  });
  afterAll(async () => {
    fleet.close();
    await lab.down();
  }, 60_000);

  it('gets only the changes after a short absence, during which why names the wait', async () => {
    const before = sentBy(second) + sentBy(spare);
    await cutPower(first);
    await untilCopiesOn(second);
    await addAndBackUp(second, 'while-away');
    expect(await cli('why', 'library')).toContain(`a new copy once ${nodeName(first)} has been away for 3m`);
    await boot(first);
    await untilCopiesOn(second, first);
    await addAndBackUp(second, 'after-the-return');
    await expectProtected();
    expect(sentBy(second) + sentBy(spare) + sentBy(first) - before).toBeLessThan(LITTLE_BYTES);
  });

  it('takes its copy back from the spare machine that has replaced it, and needs no backup', async () => {
    await cutPower(first);
    await untilCopiesOn(second);
    await cli('node', 'drain', nodeName(first));
    await untilCopiesOn(second, spare);
    await cli('node', 'undrain', nodeName(first));
    await addAndBackUp(second, 'while-replaced');
    const before = sentBy(second) + sentBy(spare);
    await boot(first);
    await untilCopiesOn(second, first);
    await addAndBackUp(second, 'after-the-second-return');
    await expectProtected();
    await cli('migrate', 'library', '--to', nodeName(first));
    await untilCopiesOn(first, second);
    await addAndBackUp(first, 'after-the-move-back');
    await expectProtected();
    expect(sentBy(second) + sentBy(spare) + sentBy(first) - before).toBeLessThan(LITTLE_BYTES);
    const lines = (text: string): string[] => text.split('\n').toSorted();
    expect(lines(await inLibrary(first, 'sha256sum *'))).toEqual(lines(checksums));
    expect(await cli('backup', 'verify', 'library')).toMatch(/ backup +ok /);
  });
});
