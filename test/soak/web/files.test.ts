import { execFileSync } from 'node:child_process';
import { mkdirSync, readFileSync } from 'node:fs';
import { request as httpRequest } from 'node:http';
import { join, resolve } from 'node:path';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TaskOrgClient } from '#entry/index.ts';
import type { Snapshots } from '#features/data/backup-files/schemas.ts';
import { offsiteOf } from '#test/features/data/offsite/site.ts';
import { accessibilityProblems, launchBrowser } from '#test/fixtures/browser.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { startS3, startSshd } from '#test/fixtures/storage-servers.ts';

// The task's own view of its files is the oracle. Commands go to the one peer that holds no backup. The tests build on each other.

const PHOTO = resolve('docs/overview.png');
const HOSTILE = '<img src=x onerror=alert(1)> & #?%.html';
const cluster = new TestCluster(PATIENT);
const disk = join(cluster.dir, 'disk');
const client = new TaskOrgClient({ dataDir: cluster.dataDir(1) });
let outsider = 1;
let first = '';

async function ok(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(outsider, args);
  expect(code, stderr).toBe(0);
  return stdout.trim();
}
const rows = async (...args: string[]) =>
  (await ok(...args, '--format', 'json'))
    .split('\n')
    .filter(Boolean)
    .map((line) => JSON.parse(line));
const names = async (...args: string[]) =>
  (await rows('volume', 'files', ...args)).map(({ path }) => path.replace('volume/photos/', ''));
async function inTask(script: string): Promise<string> {
  await cluster.untilRunning(1, 'album');
  const { exitCode, stdout } = await client.tasks.exec('album', ['sh', '-ec', `cd data; ${script}`]);
  expect(exitCode, script).toBe(0);
  return stdout.toString().trim();
}

beforeAll(async () => {
  mkdirSync(disk);
  cluster.extras.set(1, { args: ['--set', `allow=${disk}`] });
  await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  await until('records version 13', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 13);
  await client.tasks.submit(
    sleeper('album', {
      volumes: ['photos:/data'],
      backup: { every: '1h', copies: 1 },
      constraints: ['node.name==node1'],
    }),
  );
  await inTask(`mkdir trip; cp ${PHOTO} trip/cat.png; chmod 640 trip/cat.png; chown 1234:99 trip/cat.png || :
    echo one >trip/note; echo '<script>' >'${HOSTILE}'; ln -s ${disk} out; head -c 9000000 /dev/urandom >film`);
  await ok('backup', 'now', 'album');
  const [{ id, holders }] = await rows('backup', 'ls', 'album');
  [first, outsider] = [id, holders.includes('node2') ? 3 : 2];
});
afterAll(() => cluster.dispose());

test('puts a deleted file back with its owner, mode and time, and keeps later writes', async () => {
  const describe = `stat -c '%u %g %a %y' trip/cat.png; cmp trip/cat.png ${PHOTO}; cksum film`;
  const before = await inTask(`${describe}; rm trip/cat.png; echo two >trip/note`);
  expect(await names('album:/data/trip')).toEqual(['trip/note']);
  expect(await names('album', '--deleted')).toEqual(['trip/cat.png']);
  await inTask('echo late >trip/late');
  await ok('restore', 'album:/data/trip/cat.png', '--yes');
  expect((await client.tasks.get('album')).state).toBe('running');
  expect(await inTask(`${describe}; cat trip/note trip/late`)).toBe(`${before}\ntwo\nlate`);
  expect(await rows('volume', 'branches', 'album')).toEqual([]);
  await ok('backup', 'verify', 'album');
  const logged = (await client.audit()).filter(({ path }) => path.endsWith('restore-files'));
  expect(logged.map(({ subject }) => subject)).toEqual([expect.stringContaining('/data/trip/cat.png from ')]);
});

test('serves contents only to operators, as downloads, and through no link', async () => {
  const port = readFileSync(join(cluster.dataDir(outsider), 'api.port'), 'utf8').trim();
  const [viewer = '', operator = ''] = await Promise.all(
    ['viewer', 'operator'].map((role) => ok('api-token', 'create', role, '--role', role)),
  );
  const get = (what: string, path: string, token = operator) =>
    fetch(`http://127.0.0.1:${port}/v1/volumes/album/${what}?${new URLSearchParams({ path })}`, {
      headers: { authorization: `Bearer ${token}` },
    });
  for (const what of ['content', 'entries', 'versions', 'deleted', 'differences'])
    expect((await get(what, '/data', viewer)).status).toBe(403);
  const page = await get('content', `/data/${HOSTILE}`);
  expect(Object.fromEntries(page.headers)).toMatchObject({
    'content-type': 'application/octet-stream',
    'content-disposition': 'attachment',
    'x-content-type-options': 'nosniff',
  });
  expect(await page.text()).toBe('<script>\n');
  const statuses = await Promise.all(
    ['/data/out/x', '/data/../x', 'memory/x', '/etc'].map(async (one) => (await get('content', one)).status),
  );
  expect(statuses).toEqual([404, 400, 400, 400]);
  // Downloads that are given up must not use up the peer's 16 readers.
  for (let i = 0; i < 20; i++) await (await get('content', '/data/film')).body?.cancel();
  const input = Buffer.from(await (await get('content', '/data/trip')).arrayBuffer());
  expect(execFileSync('tar', ['xO', 'trip/cat.png'], { input }).equals(readFileSync(PHOTO))).toBe(true);
  expect(await ok('audit', '--no-trunc')).toMatch(/operator .*content\?path=%2Fdata%2Ffilm/);
});

test.skipIf(lacks('soak'))('shows what a folder replaces, deletes only on request, and can be undone', async () => {
  const restore = (...flags: string[]) => cluster.cli(outsider, ['restore', 'album:/data/trip', ...flags]);
  expect((await restore('--yes')).stderr).toContain('choose a version');
  expect(await names('album:/data', '--compare', first)).toEqual(['trip/late', 'trip/note']);
  expect((await restore('--backup', first, '--delete', '--dry-run')).stdout).toMatch(
    /^delete .*late\nreplace .*note\n$/,
  );
  const { stderr } = await restore('--backup', first, '--yes');
  expect(await inTask('cat trip/note trip/late')).toBe('one\nlate');
  await restore('--backup', first, '--yes', '--delete');
  expect(await inTask('ls trip')).toBe('cat.png\nnote');
  await inTask('echo kept >elsewhere');
  await ok(...(/task-org (restore .*)/.exec(stderr)?.[1] ?? '').split(' '), '--yes');
  expect(await inTask('cat trip/note trip/late elsewhere')).toBe('two\nlate\nkept');
});

test.skipIf(lacks('soak', 'program:chromium'))(
  'a phone finds a deleted photo, and compares and discards a branch',
  async () => {
    const browser = await launchBrowser();
    onTestFinished(() => browser.close());
    const page = await browser.newPage({ viewport: { width: 390, height: 844 } });
    const link = (name: string | RegExp) => page.getByRole('link', { name }).first().click();
    const dialog = page.getByRole('dialog');
    async function look(name: string, text: string) {
      await page.getByText(text).first().waitFor();
      expect([await accessibilityProblems(page), await page.evaluate('document.documentElement.scrollWidth')]).toEqual([
        [],
        390,
      ]);
      if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `files-${name}.png`) });
    }
    await inTask('echo aside >trip/note; rm film');
    await ok('restore', 'album', '--backup', first, '--yes');
    await inTask('rm trip/cat.png');
    await page.goto(await ok('ui', '--print'));
    await link(/^album$/);
    await link(/^Files$/);
    await link(/^photos/);
    await look('folder', HOSTILE);
    await link('Deleted');
    await look('deleted', 'trip/cat.png');
    await page.locator('li', { hasText: 'cat.png' }).getByRole('button', { name: 'Put back' }).click();
    await dialog.getByRole('img', { name: 'cat.png' }).waitFor();
    await look('plan', 'adds 1 entry, replaces 0 and deletes 0. Nothing restarts.');
    const { startedAt } = await client.tasks.get('album');
    await dialog.getByRole('button', { name: 'Put back' }).click();
    await page.getByText('cat.png is back').waitFor();
    await inTask(`cmp trip/cat.png ${PHOTO}`);
    expect(await client.tasks.get('album')).toMatchObject({ startedAt });
    await link(/^Backups$/);
    await link('Compare');
    await look('branch', 'Only in the present data');
    await link('trip/note');
    await look('versions', 'The present version');
    const [saved] = await Promise.all([
      page.waitForEvent('download'),
      page.getByRole('button', { name: 'Download' }).first().click(),
    ]);
    expect([saved.suggestedFilename(), readFileSync(await saved.path(), 'utf8')]).toEqual(['note', 'aside\n']);
    for (const within of [page, dialog]) await within.getByRole('button', { name: 'Discard' }).click();
    await page.getByText('Undo point discarded').waitFor();
    expect(await rows('volume', 'branches', 'album')).toEqual([]);
  },
);

test.skipIf(lacks('soak'))('takes a path as it prints it', async () => {
  await inTask(`mkdir odd; echo odd >'odd/two\nlines'`);
  await ok('backup', 'now', 'album');
  await inTask('rm odd/*');
  const path = (await ok('volume', 'files', 'album:/data/odd', '--deleted')).split(' ').at(-1);
  expect(path).toBe('/data/odd/two\\x0alines');
  await ok('restore', `album:${path}`, '--yes');
  expect(await inTask(`cat 'odd/two\nlines'`)).toBe('odd');
});

test.skipIf(lacks('soak'))("compares with a stopped task's last writes, and leaves it stopped", async () => {
  await inTask('echo last >trip/note');
  await ok('stop', 'album');
  expect(await ok('restore', 'album:/data/trip/note', '--backup', first, '--yes')).toMatch(/^replace /);
  expect((await client.tasks.get('album')).state).toBe('stopped');
  await ok('start', 'album');
  expect(await inTask('cat trip/note')).toBe('one');
});

test.skipIf(lacks('soak'))('finishes a restore whose client has gone', async () => {
  await inTask('rm trip/note');
  const request = httpRequest({
    socketPath: join(cluster.dataDir(outsider), 'api.sock'),
    method: 'POST',
    path: '/v1/volumes/album/restore-files',
    headers: { 'content-type': 'application/json' },
  });
  request.on('error', () => {}).setTimeout(100, () => request.destroy());
  request.end(JSON.stringify({ path: '/data/trip/note', backup: first }));
  await expect.poll(() => inTask('cat trip/note').catch(String), { timeout: WAIT_MS, interval: 500 }).toBe('one');
});

test.skipIf(lacks('soak'))('restores from an off-site disk that only another machine has', async () => {
  await ok('offsite', 'add', 'usb', disk, '--key-file', join(cluster.dir, 'key'));
  await ok('offsite', 'now', 'usb');
  const sum = await inTask('cksum film; rm film');
  await ok('backup', 'now', 'album');
  await ok(
    'volume',
    'discard',
    'album',
    '--yes',
    ...(await rows('backup', 'ls', 'album')).flatMap(({ id, newest }) => (newest ? [] : id)),
  );
  expect(await names('album', '--deleted')).toEqual([]);
  expect(await names('album:/data', '--offsite')).toContain('film');
  await ok('restore', 'album:/data/film', '--offsite', '--yes');
  expect(await inTask('cksum film')).toBe(sum);
});

test.skipIf(lacks('soak', 'program:rclone', 'program:weed', 'file:/usr/sbin/sshd')).each([
  ['sftp', startSshd],
  ['s3', startS3],
])('lists and restores from an %s target', async (name, start) => {
  const server = await start();
  onTestFinished(server.stop);
  const sum = await inTask('head -c 5000000 /dev/urandom >film; cksum film');
  await ok('backup', 'now', 'album');
  await offsiteOf(cluster, 1).add(name, server.connection('disk'));
  await ok('offsite', 'now', name);
  await inTask('echo cut >film');
  const { items } = await cluster.call<Snapshots>(outsider, 'GET', '/v1/volumes/album/snapshots?offsite=true');
  const snapshot = items.find(({ id }) => id.startsWith(`${name}@`))?.id ?? 'none';
  expect(await names('album:/data', '--compare', snapshot)).toEqual(['film']);
  await ok('restore', 'album:/data/film', '--backup', snapshot, '--yes');
  expect(await inTask('cksum film')).toBe(sum);
  await cluster.call(1, 'DELETE', `/v1/offsite/${name}`);
});
