import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Browser } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { directory, offsiteOf } from '#test/features/data/offsite/site.ts';
import { launchBrowser, layoutProblems } from '#test/fixtures/browser.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { DESKTOP, PageSession, PHONE } from '#test/fixtures/page-session.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { startChatMock } from '#test/features/monitoring/alerts/chat-mock.ts';

// What an owner does in the page after a mistake, against one peer without an engine. The tests build on each other.

const cluster = new TestCluster();
const vault = join(cluster.dir, 'vault');
const photos = join(cluster.dataDir(1), 'volumes', 'shop-web.0', 'shop_photos');
let browser: Browser;
let tab: PageSession;

const api = <T>(method: string, path: string, body?: object) => cluster.call<T>(1, method, `/v1${path}`, body);
const row = (card: string, text: string) => tab.card(card).getByRole('row').filter({ hasText: text });
const backUp = () => api('POST', '/tasks/shop-web/backup');
const backups = async () => (await api<{ items: BackupView[] }>('GET', '/backups?task=shop-web')).items;

/** Deploys a stack with stored files, whose one service runs as a process. */
function deploy(stack: string, script: string): Promise<unknown> {
  const text = `services: {web: {image: web, command: [sh, -c, '${script}']}}`;
  const project = {
    directory: '/srv',
    files: [{ path: 'compose.yaml', role: 'compose', text }],
    composeFiles: [],
    envFiles: [],
    profiles: [],
    storage: [],
    variables: {},
    hostPaths: {},
    resources: {},
    binds: {},
  };
  const data = stack === 'shop' && { volumes: ['shop_photos:/photos'], backup: '1h' };
  const task = sleeper(`${stack}-web`, { stack, service: 'web', command: ['sh', '-c', script], ...data });
  return api('PUT', `/stacks/${stack}`, { tasks: [task], project });
}

function writePhotos(): void {
  mkdirSync(join(photos, 'trip'));
  for (let i = 1; i <= 700; i++) writeFileSync(join(photos, 'trip', `photo-${i}.raw`), `photo ${i}`);
}

async function typeFile(text: string): Promise<void> {
  await tab.page.getByRole('textbox', { name: 'compose.yaml', exact: true }).press('Control+a');
  await tab.page.keyboard.insertText(text);
}

describe.skipIf(lacks('soak', 'program:chromium', 'root'))('an owner in the page', () => {
  beforeAll(async () => {
    cluster.extras.set(1, { env: { TASKORG_ALLOW: vault } });
    [browser] = await Promise.all([
      launchBrowser(),
      cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' }),
    ]);
    await until('version 15', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 15);
    tab = await PageSession.open(browser, (await api<{ url: string }>('POST', '/sign-in-links', {})).url);
    await deploy('shop', 'exec sleep 3000');
    await cluster.untilRunning(1, 'shop-web');
    writePhotos();
    writeFileSync(join(photos, 'letter'), 'Dear Ann');
    await backUp();
  });
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') console.error(await tab.page.locator('body').innerText());
    await tab.page.keyboard.press('Escape');
    await tab.page.setViewportSize(DESKTOP);
    expect(tab.errors.splice(0)).toEqual([]);
  });
  afterAll(() => Promise.all([browser?.close(), cluster.dispose()]));

  it.each([PHONE, DESKTOP])(
    "keeps the list in view when a folder of a stack's files opens, at $width px",
    async (size) => {
      await tab.page.setViewportSize(size);
      await tab.go('stacks/shop/shop-web/files');
      const entries = tab.card('Files').getByRole('listitem').getByRole('link');
      await entries.filter({ hasText: 'photos' }).click();
      for (const name of ['trip', 'photo-1.raw']) {
        const entry = entries.filter({ hasText: name }).first();
        const { y = -1, height = 0 } = (await entry.boundingBox()) ?? {};
        expect(y, name).toBeGreaterThan(0);
        expect(y + height, name).toBeLessThan(size.height);
        if (name === 'trip') await entry.click();
      }
    },
  );

  it('finds a file of a deleted folder by a search, in Contents and in Deleted', async () => {
    rmSync(join(photos, 'trip'), { recursive: true });
    await backUp();
    await tab.go('tasks/shop-web/files');
    const names = () => tab.card('Files').getByRole('listitem').getByRole('link').allTextContents();
    await tab.page.getByLabel('Search names').fill('photo-123');
    await expect.poll(names).toEqual(['trip/photo-123.raw']);
    await tab.see('No present name matches.');
    expect(await layoutProblems(tab.page, 'search-deleted')).toEqual([]);
    await tab.follow('Deleted');
    await tab.page.getByLabel('Search names').fill('*-77.raw');
    await expect.poll(names).toEqual(['trip/photo-77.raw']);
    await tab.page.getByLabel('Search names').fill('letter');
    await tab.see('No deleted name matches.');
    await tab.page.getByLabel('Search names').fill('');
    await expect.poll(names).toEqual(['trip/']);
  });

  it('marks the backup that is held after that deletion, and releases it', async () => {
    await tab.go('');
    await tab.card('Problems').getByRole('listitem').filter({ hasText: 'held' }).getByRole('link').click();
    await tab.card('Backups').getByText('held', { exact: true }).waitFor();
    expect(await tab.card('Backups').getByText('manual', { exact: true }).count()).toBe(0);
    expect(await layoutProblems(tab.page, 'held')).toEqual([]);
    await tab.confirm(tab.button('Release'));
    await tab.card('Backups').getByText('held', { exact: true }).waitFor({ state: 'detached' });
    await tab.button('Release').waitFor({ state: 'detached' });
    expect((await backups()).filter(({ held }) => held)).toEqual([]);
    await tab.go('tasks/shop-web/files?view=deleted');
    await tab.confirm(tab.button('Put back'), 'adds 701 entries');
    await tab.see('trip is back');
  });

  it.skipIf(lacks('program:rclone'))('puts back a file that only an off-site snapshot has', async () => {
    const offsite = offsiteOf(cluster, 1);
    await offsite.add('vault', { ...directory(vault), images: false, verifyEvery: 'off' });
    await offsite.run('vault', 'backup');
    rmSync(join(photos, 'letter'));
    await backUp();
    const older = (await backups()).flatMap(({ id, newest }) => (newest ? [] : id));
    await api('POST', '/volumes/shop-web.0/discard', { backups: older });
    await tab.page.reload();
    await tab.see('No backup has anything that is missing here now.');
    await tab.page.getByLabel('Include off-site snapshots').check();
    await tab.see(/Last backed up .*\(vault\)/);
    await tab.confirm(tab.button('Put back'), 'adds 1 entry');
    await tab.see('letter is back');
    expect(readFileSync(join(photos, 'letter'), 'utf8')).toBe('Dear Ann');
    await api('DELETE', '/offsite/vault');
  });

  it('has buttons of 44 px on a phone, with Stop and Remove apart', async () => {
    await tab.page.setViewportSize(PHONE);
    for (const [path, suffix] of [
      ['stacks', ' shop'],
      ['tasks', ' shop-web'],
      ['stacks/shop', ''],
    ] as const) {
      await tab.go(path);
      const stop = (await tab.button(`Stop${suffix}`).boundingBox()) ?? expect.unreachable();
      const remove = (await tab.button(`Remove${suffix}`).boundingBox()) ?? expect.unreachable();
      expect(Math.min(stop.width, stop.height, remove.width, remove.height), path).toBeGreaterThanOrEqual(44);
      const gap = Math.max(remove.x - stop.x - stop.width, stop.x - remove.x - remove.width);
      expect(gap, path).toBeGreaterThanOrEqual(44);
      expect(await layoutProblems(tab.page, `buttons-${path.replace('/', '-')}`)).toEqual([]);
      await tab.page.setViewportSize(PHONE);
    }
  });

  it('delivers the alert of a failing task to a receiver that was added in the page', async () => {
    const chat = await startChatMock();
    onTestFinished(() => chat.close());
    await tab.go('alerts');
    await tab.button('Add receiver').click();
    await tab.page.getByLabel('Name', { exact: true }).fill('team');
    await tab.page.locator('dialog select').selectOption('slack');
    await tab.page.getByLabel('URL', { exact: true }).fill(`${chat.origin}/slack/key`);
    await tab.page.locator('dialog [type=submit]').click();
    await tab.see('Receiver added');
    await api('POST', '/tasks', sleeper('broken', { command: ['false'], restart: 'no' }));
    await expect.poll(() => chat.posts.map(({ shown }) => shown).join()).toContain('broken');
    await api('DELETE', '/tasks/broken?force=true');
    await tab.confirm(tab.button('Remove'));
  });

  it("says in words what a token's name may be", async () => {
    await tab.go('tokens');
    await tab.button('New token').click();
    await tab.page.getByLabel('Name', { exact: true }).fill('My Phone');
    await tab.page.locator('dialog [type=submit]').click();
    const message = await tab.page.getByRole('alert').innerText();
    expect(message).toContain('a name without spaces, such as my-phone');
    expect(message).not.toMatch(/[[\]^$]|pattern/);
  });

  it("moves a removed stack's volume to the trash, says so under Stacks, and deletes the stack to the trash", async () => {
    await tab.go('stacks');
    await tab.confirm(tab.button('Remove shop'), 'Its data and files stay.');
    await tab.see('kept', row('Removed stacks', 'shop'));
    await tab.go('volumes');
    await tab.confirm(tab.button('Remove'), 'in the trash for seven days');
    await tab.go('stacks');
    await tab.see('none, so it would start empty', row('Removed stacks', 'shop'));
    expect(await layoutProblems(tab.page, 'removed-stacks')).toEqual([]);
    await tab.confirm(tab.button('Restore', row('Trash', 'task')));
    await tab.see('kept', row('Removed stacks', 'shop'));

    await tab.confirm(tab.button('Delete', tab.card('Removed stacks')), 'in the trash for seven days');
    await tab.card('Removed stacks').waitFor({ state: 'detached' });
    await tab.confirm(tab.button('Restore', row('Trash', 'stack')));
    await tab.see('kept', row('Removed stacks', 'shop'));
    await deploy('shop', 'exec sleep 3000');
    await cluster.untilRunning(1, 'shop-web');
    expect(readFileSync(join(photos, 'trip', 'photo-700.raw'), 'utf8')).toBe('photo 700');
  });

  it('reports a deployment that was rolled back, until the earlier files are deployed again', async () => {
    // A process that may have changed another task's data is not rolled back.
    await api('DELETE', '/stacks/shop');
    await deploy('blog', 'exec sleep 3000');
    await cluster.untilRunning(1, 'blog-web');
    await deploy('blog', 'exit 3');
    await tab.go('');
    const problem = tab.card('Problems').getByText('the deployment of revision 2 failed, and blog-web went back');
    await problem.waitFor();
    await tab.go('stacks/blog/revisions');
    await tab.see('2 (failed, and was rolled back)');
    expect(await tab.page.getByText('current').count()).toBe(0);
    await cluster.untilTask(1, 'blog-web', ({ update }) => update?.status === 'rolled-back', 'rolled back');
    await deploy('blog', 'exec sleep 3000');
    await tab.see('3 (current)');
    expect((await cluster.cli(1, ['status'])).stdout).not.toContain('deployment');
  });

  it('gives a stack from the editor the source "page", and says what a renamed volume does to its data', async () => {
    const file = (volume: string) =>
      `name: wiki\nservices: {db: {image: "db:1", volumes: ["${volume}:/data"]}}\nvolumes: {${volume}: {}}\n`;
    await tab.go('deploy/compose');
    await typeFile(file('pages'));
    await tab.button('Deploy').click();
    await tab.card('Services').waitFor();
    await tab.go('stacks');
    await row('Compose projects', 'wiki').getByText('page', { exact: true }).waitFor();
    await tab.go('stacks/wiki/edit');
    await tab.see('Nothing changes.');
    await typeFile(file('articles'));
    await tab.see('db:/data would start without the data of the volume wiki_pages');
    await tab.see('The data is neither moved nor deleted');
    expect(await layoutProblems(tab.page, 'renamed-volume')).toEqual([]);
    await tab.button('Deploy').click();
    await tab.see('was not changed');
  });
});
