import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { createRng } from '#model/random.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import type { ServedStorage } from '#test/fixtures/storage-host.ts';
import { otherOf, TwoMachines } from '#test/fixtures/two-machines.ts';

// Host 3 serves the stores, and joins the cluster for a while. Each wait for the counter checks its whole history for overlaps and lost writes.

const PREFIX = 'totwo';
/** Each kind of fault comes twice. */
const ROUNDS = Number(process.env.SOAK_ROUNDS ?? 14);
const rng = createRng(process.env.TEST_SEED ?? 'two-machines');
let site: TwoMachines;

const set = (...args: readonly string[]): Promise<string> => site.cli(1, 'cluster', 'tie-breaker', 'set', ...args);

async function serve(kind: 's3' | 'sftp', host = 3): Promise<readonly string[]> {
  const dir = join(site.dir, `${kind}-${host}`);
  mkdirSync(dir);
  await site.lab.spawn(host, kind, [process.execPath, resolve('test/fixtures/storage-host.ts'), dir, kind], {
    env: { HOST_ADDRESS: site.lab.address(host), TMPDIR: dir, PATH: process.env.PATH ?? '' },
  });
  const read = () => JSON.parse(readFileSync(join(dir, 'server.json'), 'utf8')) as ServedStorage;
  const { dataDir, args } = await until(`the ${kind} server starts`, 120_000, read, 250);
  if (kind === 'sftp') mkdirSync(join(dataDir, 'site'));
  return args;
}

async function pullPlug(victim: number): Promise<void> {
  await site.powerOff(victim);
  expect(await site.counts()).toMatchObject({ host: otherOf(victim) });
  await site.powerOn(victim);
}

/** Each of `deaf` hears nothing from its partner, and both reach the store. After a long cut, one side must run before it ends. */
async function cutCable(deaf: readonly number[], ms: number): Promise<void> {
  await Promise.all(deaf.map((host) => site.lab.block(host, otherOf(host))));
  await delay(ms);
  if (ms >= 4000) await site.counts();
  await Promise.all(deaf.map((host) => site.lab.unblock(host, otherOf(host))));
}

const FAULTS: Record<string, (host: number) => Promise<unknown>> = {
  'power cut': pullPlug,
  'power cut of the counter': async () => await pullPlug((await site.counts()).host),
  'cut cable': () => cutCable([1, 2], rng.int(4000, 9000)),
  'one-way cut': (host) => cutCable([host], rng.int(4000, 9000)),
  'loose cable': async () => {
    for (let i = 0; i < 4; i++) await cutCable([1, 2], rng.int(500, 2500)).then(() => delay(rng.int(200, 3500)));
  },
  'the counter is cut off from its partner and the store': async () => {
    const { host } = await site.counts();
    await site.lab.cut(host);
    await delay(2500);
    expect(await site.counts()).toMatchObject({ host: otherOf(host) });
    await site.lab.heal();
  },
  'power cut of both': async (host) => {
    await site.powerOff(1, 2);
    await site.powerOn(host);
    expect(await site.counts()).toMatchObject({ host });
    await site.powerOn(otherOf(host));
  },
};

describe.skipIf(lacks('soak', 'lab', 'volumes', 'file:/usr/sbin/sshd'))('two machines', { timeout: 300_000 }, () => {
  let sftp: readonly string[];

  beforeAll(async () => {
    const dir = join(tmpdir(), PREFIX);
    site = new TwoMachines(createHostLab({ hosts: 3, dir, prefix: PREFIX, subnet: '10.196.0.0/24', docker: false }));
    await site.lab.up();
    await site.form();
    sftp = await serve('sftp');
  }, 240_000);
  afterAll(() => site.lab.down().finally(() => site.close()), 120_000);

  it('refuse a server on one of them, and a directory that each has for itself', async () => {
    expect(await set(...(await serve('sftp', 2)))).toMatch(/belongs to the machine node2.*exit 1/s);
    expect(await set('/var/lib/own')).toMatch(/task-org allow --all .*exit 1/s);
    await site.cli(1, 'allow', '--all', '/var/lib/own');
    expect(await set('/var/lib/own')).toMatch(/node2 does not see what node1 has written.*exit 1/s);
    await site.untilState(1, 'none');
  });

  it('keep the setting when the client gives up during the test', async () => {
    const body = { location: { kind: 'directory', path: site.nas } };
    await expect(site.fleet.client(1).request('PUT', '/v1/cluster/tie-breaker', body, 200)).rejects.toThrow();
    await delay(20_000);
    expect(readdirSync(site.nas)).toHaveLength(1);
    expect(await site.cli(1, 'cluster', 'tie-breaker', 'status')).toContain('location  none');
  });

  it('report an emptied store, and go on', async () => {
    expect(await set(site.nas)).toContain('ready');
    rmSync(site.nas, { recursive: true });
    await site.untilState(2, 'failing', /is empty or not mounted/);
    await site.counts();
  });

  it(`lose no write and run nothing twice in ${ROUNDS} faults, through OpenSSH`, { timeout: 1_800_000 }, async () => {
    expect(await set(...sftp)).toContain('ready');
    const kinds = Object.entries(FAULTS);
    for (const index of rng.shuffle(Array.from({ length: ROUNDS }, (_, i) => i % kinds.length))) {
      const [name, fault] = kinds[index] as (typeof kinds)[number];
      await site.untilWhole();
      await delay(rng.int(0, 2000));
      await site.untilWhole();
      await fault(rng.int(1, 2));
      console.log(`${name}: ${(await site.counts()).count} writes so far`);
    }
  });

  it('take new credentials on a machine that waits alone because of the old ones', async () => {
    expect(await set(...sftp)).toContain('ready');
    await site.untilWhole();
    await site.powerOff(1, 2);
    const key = sftp[sftp.indexOf('--ssh-key') + 1] ?? '';
    cpSync(key, `${key}.old`);
    execFileSync('ssh-keygen', ['-q', '-t', 'ed25519', '-N', '', '-f', key], { input: 'y\n' });
    await site.powerOn(1);
    await site.untilState(1, 'failing', /refuses the login/);
    expect(await set(...sftp.map((word) => (word === key ? `${key}.old` : word)))).toMatch(
      /refuses the login.*exit 1/s,
    );
    // Without --known-hosts, it keeps the host keys that it has.
    expect(await set(sftp[0] ?? '', '--ssh-key', key)).toMatch(
      /alone: .*It is the same store, and the credentials work\.\n$/s,
    );
    await site.untilState(1, 'alone');
    expect(await site.counts()).toMatchObject({ host: 1 });
    await site.powerOn(2);
    await pullPlug(await site.untilWhole());
  });

  it('use the tie-breaker again after a third machine has come and gone', async () => {
    expect(await set(...sftp)).toContain('ready');
    expect(await site.cli(1, 'node', 'rm', '--force', '--yes', 'node2')).toContain('has one of the two votes');
    await site.fleet.join(3);
    await site.fleet.untilAlive(3);
    await site.untilState(1, 'unused');
    site.fleet.setReachable([3], false);
    expect(await site.cli(3, 'node', 'leave', '--yes')).not.toContain('exit');
    await pullPlug(await site.untilWhole());
  });

  it.skipIf(lacks('program:weed', 'program:rclone'))(
    "fail over through an off-site target's bucket, with new keys",
    async () => {
      const keyFile = (name: string) => ['--key-file', join(site.dir, name)];
      await site.untilInSync();
      expect(await site.cli(1, 'offsite', 'add', 'cloud', ...(await serve('s3')), ...keyFile('a'))).toContain('Added');
      expect(await set('cloud')).toContain('ready');
      expect(await site.cli(1, 'offsite', 'now', 'cloud')).not.toContain('exit');
      expect(await site.cli(1, 'cluster', 'rotate-keys', '--yes', ...keyFile('b'))).not.toContain('exit');
      await pullPlug(await site.untilWhole());
      await pullPlug(await site.untilWhole());
      expect(await site.cli(1, 'offsite', 'verify', 'cloud')).not.toContain('exit');
    },
  );

  // Last, because it loses writes on purpose.
  it('both stop after a rollback that cannot be noticed, until a recovery chooses one', async () => {
    await site.untilInSync();
    expect(await set(site.nas)).toContain('ready');
    await site.untilWhole();
    cpSync(site.nas, `${site.nas}.before`, { recursive: true });
    await site.powerOff(2);
    await site.counts();
    await site.powerOff(1);
    const written = site.lines().findLast(({ kind }) => kind === 'ack')?.count ?? 0;
    rmSync(site.nas, { recursive: true });
    cpSync(`${site.nas}.before`, site.nas, { recursive: true });
    await site.powerOn(2);
    await site.untilState(2, 'alone');
    const lines = site.lines().length;
    await site.powerOn(1);
    for (const host of [1, 2]) await site.untilState(host, 'failing', /both machines have run alone/);
    await delay(6000);
    expect(
      site
        .lines()
        .slice(lines)
        .filter(({ host }) => host === 1),
    ).toEqual([]);
    expect(await site.cli(1, 'cluster', 'recover', '--force')).toContain('epoch 2 begins');
    site.forgetLines();
    await site.untilWhole();
    expect(readFileSync(join(site.lab.paths(1).log, 'task-org-peer'), 'utf8')).not.toContain('cannot be mounted');
    expect(site.lines()[0]?.count).toBeGreaterThanOrEqual(written);
  });
});
