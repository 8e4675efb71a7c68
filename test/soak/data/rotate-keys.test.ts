import { randomBytes, X509Certificate } from 'node:crypto';
import { cpSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TaskOrgClient } from '#entry/index.ts';
import type { ExportView } from '#features/data/export/view.ts';
import { decrypt } from '#features/applications/secrets/cipher.ts';
import { decodeCbor } from '#model/cbor.ts';
import { chunksOf, filesIn, keysIn, opens, succeeds } from '#test/features/cluster/key-rotation/fixtures.ts';
import { cli, sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

// node4 is stolen and removed, and node3 is off during the rotation. The tests build on each other.

describe('cluster rotate-keys', { timeout: 180_000 }, () => {
  const cluster = new TestCluster(PATIENT_LEASES);
  const path = (name: string): string => join(cluster.dir, name);
  const run = (...args: string[]) => succeeds(cluster, 1, ...args);
  const page = (of: TestCluster, node: number, name: string) => join(of.dataDir(node), 'volumes/db.0/data', name);
  const pages = { before: randomBytes(200_000), after: randomBytes(200_000) };
  const up = () => run('compose', '-f', path('shop/compose.yaml'), 'up', '-d');
  const exported = () => cluster.call<ExportView>(1, 'GET', '/v1/export');
  const shop = async () => (await exported()).tasks.find(({ name }) => name === 'shop-web')?.document;
  let stolenKeys: Buffer[] = [];
  let earlierChunks: string[] = [];
  let shopBefore: unknown;
  let oldCa = '';

  beforeAll(async () => {
    vi.stubEnv('XDG_CONFIG_HOME', cluster.dir);
    for (const name of ['target', 'second', 'shop']) mkdirSync(path(name));
    for (const node of [1, 2, 3, 4]) {
      const args = ['--set', `allow=${path('target')},${path('second')}`];
      cluster.extras.set(node, { args, env: { TASKORG_API_LISTEN: '127.0.0.1:0' } });
    }
    await cluster.fleet.form({ peers: 4, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    for (const name of ['node2', 'node3', 'node4']) await run('node', 'drain', name);
    await cluster.fleet.submit(sleeper('db', { volumes: ['data:/data'], backup: { every: '1h', copies: 1 } }));
    await cluster.untilRunning(1, 'db');
    writeFileSync(page(cluster, 1, 'before'), pages.before);
    writeFileSync(path('shop/password'), 'old password');
    writeFileSync(
      path('shop/compose.yaml'),
      `services: {web: {image: box, environment: {A: b}, secrets: [password], deploy: {replicas: 0}}}
secrets: {password: {file: ./password}}`,
    );
    await up();
    await run('secret', 'create', 'kept', path('shop/password'));
    await run('offsite', 'add', 'nas', path('target'), '--node', 'node1', '--key-file', path('old.key'));
    await run('offsite', 'now');
    [shopBefore, oldCa] = [await shop(), await run('ca')];
    await cluster.kill(4);
    cpSync(cluster.dataDir(4), path('stolen'), { recursive: true, filter: (file) => !file.endsWith('.sock') });
    stolenKeys = keysIn(JSON.parse(readFileSync(path('stolen/cluster.json'), 'utf8')));
    earlierChunks = chunksOf(cluster, 1);
  });
  afterAll(() => cluster.dispose());

  it('is suggested by node rm, and changes nothing without a new file for the recovery key', async () => {
    const removal = await until('node4 is removed', WAIT_MS, async () => {
      const ended = await cluster.cli(1, ['node', 'rm', 'node4']);
      return ended.code === 0 && ended;
    });
    expect(removal).toMatchObject({ stdout: 'node4\n', stderr: expect.stringContaining('cluster rotate-keys') });
    await until('three voters', WAIT_MS, async () => (await cluster.cluster(1)).voters.length === 3);
    for (const file of [[], ['--key-file', path('old.key')], ['--key-file', path('missing/new.key')]])
      expect((await cluster.cli(1, ['cluster', 'rotate-keys', '-y', ...file])).stderr).toContain('--key-file');
    await expect(cluster.call(1, 'POST', '/v1/cluster/keys/rotate', {})).rejects.toThrow('recoveryKey: expected');
    // The first, and that of node rm.
    expect((await exported()).dataKeys.length).toBe(2);
  });

  it('works through a context, which then trusts the new CA; it lists what else to change', async () => {
    await cluster.kill(3);
    await until('node3 is missed', WAIT_MS, async () => (await cluster.node(1, 3))?.status !== 'alive');
    const local = new TaskOrgClient({ dataDir: cluster.dataDir(1) });
    const { token } = await local.tokens.create({ name: 'laptop', role: 'admin' });
    const { items } = await local.get<{ items: { url: string; self: boolean }[] }>('/v1/endpoints');
    const url = items.find((one) => one.self && one.url.startsWith('https'))?.url ?? '';
    mkdirSync(path('task-org'));
    const contexts = [{ name: 'home', hosts: [url], token, ca: oldCa }];
    writeFileSync(path('task-org/contexts.json'), JSON.stringify({ current: 'home', contexts }));

    const { code, stdout, stderr } = await cli(['cluster', 'rotate-keys', '--yes', '--key-file', path('new.key')]);
    expect([code, stderr]).toEqual([0, expect.stringContaining('node3 is not alive')]);
    for (const names of [': nas', '--replace): kept', 'compose up: shop_password', ': shop', ': laptop'])
      expect(stdout).toContain(`${names}\n`);
    expect(await cli(['node', 'ls'])).toMatchObject({ code: 0 });
    await expect(new TaskOrgClient({ hosts: [url], token, ca: oldCa }).cluster()).rejects.toThrow();
    const [before, after] = [oldCa, await run('ca')].map((pem) => new X509Certificate(pem).publicKey);
    expect(before?.equals(after as never)).toBe(false);
  });

  it('changes no task or secret that is given again as it was', async () => {
    await up();
    await run('secret', 'create', 'kept', path('shop/password'));
    expect(await shop()).toEqual(shopBefore);
    const misplaced = await cluster.cli(1, ['secret', 'create', '--replace', 'shop_password', path('new.key')]);
    expect(misplaced.stderr).toContain('the stack shop does not use this secret');
  });

  it('leaves the stolen directory no key for what is written afterwards', async () => {
    writeFileSync(page(cluster, 1, 'after'), pages.after);
    await run('secret', 'create', 'fresh', path('new.key'));
    await run('offsite', 'now');
    const view = await exported();
    const [newKey = Buffer.alloc(0)] = keysIn(view);
    for (const bytes of filesIn(path('stolen')).map((file) => readFileSync(file)))
      expect([newKey, newKey.toString('base64url'), 'key-rotation/'].some((one) => bytes.includes(one))).toBe(false);

    const written = chunksOf(cluster, 1).filter((chunk) => !earlierChunks.includes(chunk));
    expect(written.length).toBeGreaterThan(1);
    expect(earlierChunks.filter(existsSync).every((chunk) => opens(stolenKeys, chunk))).toBe(true);
    expect(written.filter((chunk) => opens(stolenKeys, chunk)).map((chunk) => basename(chunk))).toEqual([]);

    const record = view.records?.find(({ key }) => key === 'secret/fresh')?.value ?? '';
    const { sealed } = (decodeCbor(Buffer.from(record, 'base64url'), 4096) as { value: { sealed: Uint8Array } }).value;
    expect(decrypt([newKey], 'secret/fresh', sealed)).toEqual(readFileSync(path('new.key')));
    expect(() => decrypt(stolenKeys, 'secret/fresh', sealed)).toThrow('another cluster');

    const again = ['offsite', 'add', 'second', path('second'), '--key-file', path('old.key')];
    expect((await cluster.cli(1, again)).stderr).toContain('before the rotation');
    await run('offsite', 'add', 'second', path('second'), '--node', 'node1', '--key-file', path('second.key'));
    await run('offsite', 'now', 'second');
    await run('offsite', 'rm', '--yes', 'second');
  });

  it('restores the site with the new recovery key, and not with the old', async () => {
    const fresh = await TestCluster.start(1);
    onTestFinished(() => fresh.dispose());
    const restore = (key: string) =>
      fresh.cli(1, ['cluster', 'restore', '--take-over', '--from', path('target'), '--key-file', path(key)]);
    expect(await restore('old.key')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('another recovery key'),
    });
    expect(await restore('new.key')).toMatchObject({ code: 0 });
    await fresh.untilRunning(1, 'db');
    for (const [name, bytes] of Object.entries(pages)) expect(readFileSync(page(fresh, 1, name))).toEqual(bytes);
    await run('offsite', 'verify', '--all');
    await run('backup', 'export', '--all', '--to', path('usb'), '--key-file', path('new.key'));
  });

  it('reaches the member that was off, which restores a backup of both keys', async () => {
    await cluster.restart(3);
    await run('node', 'undrain', 'node3');
    await run('node', 'drain', 'node1');
    await cluster.untilTask(3, 'db', ({ state, slots }) => state === 'running' && slots[0]?.node === 'node3', 'moved');
    for (const [name, bytes] of Object.entries(pages)) expect(readFileSync(page(cluster, 3, name))).toEqual(bytes);
  });

  it("is in the audit log, with the Unix socket's changes but not the off-site runs' own", async () => {
    const entries = await new TaskOrgClient({ dataDir: cluster.dataDir(3) }).audit();
    const lines = entries.map(({ user, address, method, path }) => `${user} ${address} ${method} ${path}`);
    expect(lines).toContain('laptop 127.0.0.1 POST /v1/cluster/keys/rotate');
    expect(lines).toContain('(local) unix DELETE /v1/nodes/node4');
    // That of `backup export`.
    expect(lines.filter((line) => /\/v1\/tasks\/\w+\/backup|\/(stream|direct)$/.test(line)).length).toBe(1);
  });
});
