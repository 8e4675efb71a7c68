import { join } from 'node:path';
import type { Browser, Page } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { AuditEntry } from '#features/cluster/api-access/model.ts';
import type { StackFiles } from '#features/applications/compose/schemas.ts';
import type { UpdateView } from '#features/applications/stack-updates/model.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { accessibilityProblems, editorText, launchBrowser } from '#test/fixtures/browser.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// The editor of Compose files against one peer, which has no engine. The tests build on each other.
// SCREENSHOTS=DIR saves each view that is checked, at two sizes and in both themes.

const WIDE = { width: 1360, height: 860 };
const FILE = [
  '# The shop, café included ',
  'name: shop',
  'services:',
  '  web:',
  '    image: nginx:1.27',
  '    volumes:',
  '      - ./data:/usr/share/nginx/html',
  '  db:',
  '    image: "postgres:17"',
  '    environment:',
  '      POSTGRES_PASSWORD: $PASSWORD',
  '  cache:',
  '    image: redis:7',
  '',
].join('\r\n');
const errors: string[] = [];
let cluster: TestCluster;
let browser: Browser;
let page: Page;

const go = (path: string) => page.goto(new URL(`/#/${path}`, page.url()).href);
const see = (text: string | RegExp) => page.getByText(text).first().waitFor();
const card = (name: string) => page.getByRole('region', { name, exact: true });
const button = (name: string) => page.getByRole('button', { name, exact: true });
const follow = (name: string) => page.getByRole('link', { name, exact: true }).first().click();
const editor = (name = 'compose.yaml') => page.getByRole('textbox', { name, exact: true });
const step = (service: string, action: string) =>
  page.getByRole('row', { name: new RegExp(`^(Service )?${service} (Action )?${action}`) }).waitFor();
const api = <T>(method: string, path: string, body?: object) => cluster.call<T>(1, method, `/v1${path}`, body);
const stored = () => api<StackFiles>('GET', '/stacks/shop/files');
const specOf = async (task: string) => (await api<{ spec: TaskSpec }>('GET', `/tasks/${task}`)).spec;
const drafts = () => page.evaluate<string>('JSON.stringify([sessionStorage, localStorage])');

/** A new browser profile, as on another day. */
async function signIn(): Promise<void> {
  await page?.close();
  page = await browser.newPage({ viewport: WIDE, reducedMotion: 'reduce' });
  page.setDefaultTimeout(WAIT_MS);
  page.on('pageerror', (error) => errors.push(String(error)));
  // Chromium logs every refused request, and every violation of the Content-Security-Policy.
  page.on('console', (one) => {
    if (one.type() === 'error' && !/status of 40[09]/.test(one.text()))
      errors.push(`${one.text()} ${one.location().url}`);
  });
  await page.goto((await api<{ url: string }>('POST', '/sign-in-links', {})).url);
  await button('Sign out').waitFor();
}

async function paste(text: string, into = editor()): Promise<void> {
  await into.press('Control+a');
  await page.evaluate(`{
    const clipboardData = new DataTransfer();
    clipboardData.setData('text/plain', ${JSON.stringify(text)});
    document.activeElement.dispatchEvent(new ClipboardEvent('paste', { clipboardData, bubbles: true, cancelable: true }));
  }`);
}

async function typeAtEndOf(line: string, erase: number, text: string): Promise<void> {
  await editor().locator('.cm-line', { hasText: line }).click();
  await page.keyboard.press('End');
  for (let i = 0; i < erase; i++) await page.keyboard.press('Backspace');
  await page.keyboard.type(text);
}

async function expectDifference(removed: string[], added: string[]): Promise<void> {
  const lines = async (kind: string) => (await page.locator(kind).allTextContents()).map((line) => line.trim());
  await expect.poll(() => Promise.all([lines('.cm-deletedLine'), lines('.cm-changedLine')])).toEqual([removed, added]);
}

async function deploy(): Promise<void> {
  await button('Deploy').click();
  await card('Services').waitFor();
}

async function checkView(name: string): Promise<void> {
  const dir = process.env.SCREENSHOTS;
  for (const [viewport, colorScheme] of [
    [{ width: 375, height: 1400 }, 'dark'],
    [WIDE, 'light'],
  ] as const) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    if (dir) await page.screenshot({ path: join(dir, `${name}-${viewport.width}.png`), fullPage: true });
    expect.soft(await accessibilityProblems(page), name).toEqual([]);
    expect.soft(await page.evaluate('document.documentElement.scrollWidth <= innerWidth'), `${name} fits`).toBe(true);
  }
}

describe.skipIf(lacks('program:chromium', 'root'))('the editor of Compose files', () => {
  beforeAll(async () => {
    [browser, cluster] = await Promise.all([launchBrowser(), TestCluster.start(1)]);
    await until('version 11', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 11);
    await signIn();
  });
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') console.error(await page.locator('body').textContent(), errors);
    expect(errors.splice(0)).toEqual([]);
  });
  afterAll(() => Promise.all([browser?.close(), cluster?.dispose()]));

  it('deploys a pasted file, changes one line later, shows the difference and goes back', async () => {
    await go('deploy/compose');
    await paste(FILE);
    await see('Not set: PASSWORD');
    await button('.env').click();
    await paste('PASSWORD=swordfish\n', editor('.env'));
    await button('compose.yaml').click();
    await step('web', 'create');
    await see('web:/usr/share/nginx/html');
    await checkView('new');
    await deploy();
    expect((await stored()).files.map(({ text }) => text)).toEqual([FILE, 'PASSWORD=swordfish\n']);
    expect(await drafts()).not.toContain('swordfish');
    const first = await specOf('shop-web');

    await cluster.stop(1);
    await page.close();
    errors.splice(0);
    await cluster.restart(1);
    await signIn();
    await go('stacks/shop');
    await follow('Edit');
    await see('Nothing changes.');
    await typeAtEndOf('nginx:1.27', 1, '8');
    await step('web', 'replace');
    await step('db', 'unchanged');
    await expectDifference(['image: nginx:1.27'], ['image: nginx:1.28']);
    await checkView('edit');
    await deploy();
    expect((await stored()).files[0]?.text).toBe(FILE.replace('1.27', '1.28'));
    expect((await specOf('shop-web')).image).toBe('nginx:1.28');

    await follow('Compare files');
    await expectDifference(['image: nginx:1.27'], ['image: nginx:1.28']);
    await checkView('revisions');
    await follow('History');
    await card('History').getByRole('listitem').getByRole('button', { name: 'Go back' }).first().click();
    await see('Its Compose files go back to revision 1');
    await checkView('go-back');
    await page.locator('dialog [type=submit]').click();
    // No service can start without an engine.
    await see(/shop has its files and data of .*, and is not up yet/);
    expect(await stored()).toMatchObject({ revision: 3, files: [{ text: FILE }, {}] });
    expect(await specOf('shop-web')).toEqual(first);
    await follow('Back to shop');
  });

  it('audits the deployments and the restore, but not their plans', async () => {
    const audited = async () =>
      (await api<{ items: AuditEntry[] }>('GET', '/audit')).items.filter(({ path }) =>
        /\/shop\/(files|history\/restore)$/.test(path),
      );
    await expect.poll(audited).toHaveLength(3);
  });

  it.skipIf(lacks('soak'))('marks a mistake at its line, ignores a late answer, and works by keyboard', async () => {
    await follow('Edit');
    await see('Nothing changes.');
    const isHeld = Promise.withResolvers<() => Promise<void>>();
    await page.route('**/shop/files', async (route) => {
      if (!route.request().postData()?.includes('redis:70')) return route.fallback();
      const response = await route.fetch();
      isHeld.resolve(() => route.fulfill({ response }));
    });
    await typeAtEndOf('redis:7', 0, '0');
    const answer = await isHeld.promise;
    await typeAtEndOf('redis:70', 1, '\nportz: [80]');
    await page.getByRole('alert').getByText('compose.yaml:14').waitFor();
    await answer();
    await page.unrouteAll();
    await page.keyboard.press('Control+f');
    await page.keyboard.type('image');
    await expect.poll(() => page.locator('.cm-searchMatch').count()).toBe(3);
    await checkView('mistake');
    expect(await page.locator('.cm-line:has(.cm-lintRange-error)').allTextContents()).toEqual(['    portz: [80]']);
    expect(await button('Deploy').count()).toBe(0);
    await page.keyboard.press('Escape');
    for (let i = 0; i < 8; i++) await page.keyboard.press('Control+z');
    await see('Nothing changes.');
    await page.keyboard.press('Tab');
    expect(await page.evaluate('document.activeElement.textContent')).toBe('Search');
  });

  it.skipIf(lacks('soak'))(
    "keeps a draft through a reload and somebody else's deployment, and shows what it removes",
    async () => {
      const mine = FILE.replace(/ {2}cache:.*/s, '');
      await paste(mine);
      await go('tasks');
      const { files, latest } = await stored();
      const theirs = files.map((file) => ({ ...file, text: file.text.replace('1.27', '1.29') }));
      await api('PUT', '/stacks/shop/files', { files: theirs, variables: { PASSWORD: 'marlin' }, basis: latest });
      await page.reload();
      await go('stacks/shop/edit');
      await see('was deployed after you began');
      expect(await editorText(editor())).toBe(mine.replaceAll('\r', ''));
      await expectDifference(['image: nginx:1.27'], ['image: nginx:1.29']);
      expect(await button('Deploy').count()).toBe(0);
      await checkView('conflict');
      await button('Plan with my files').click();
      await step('cache', 'remove');
      await card('Plan').locator('.cm-deletedLine', { hasText: 'nginx:1.29' }).waitFor();
      await deploy();
      expect((await stored()).files[0]?.text).toBe(mine);
      await expect.poll(() => cluster.task(1, 'shop-cache')).toBeUndefined();
    },
  );

  it.skipIf(lacks('soak'))('edits stored shell variables, and deploys nothing if the plan has changed', async () => {
    const { files, latest } = await stored();
    await api('PUT', '/stacks/shop/files', { files, variables: { PASSWORD: 'marlin' }, basis: latest });
    await follow('Edit');
    await editor('PASSWORD').fill('tuna');
    await step('db', 'replace');
    await checkView('variables');
    await api('POST', '/stacks/shop/stop', {});
    await button('Deploy').click();
    await see('the plan has changed');
    expect((await stored()).variables).toEqual({ PASSWORD: 'marlin' });
    await button('Dismiss').click();
    await step('web', 'start');
    await button('Discard draft').click();
    await page.locator('dialog [type=submit]').click();
    await expect.poll(() => editor('PASSWORD').inputValue()).toBe('marlin');
    expect(await drafts()).not.toContain('tuna');
  });

  it.skipIf(lacks('soak'))('takes a further file that the Compose file names', async () => {
    await paste(`${FILE}    env_file: cache.env\r\n`);
    await see('there is no file');
    await button('Add file').click();
    await page.getByRole('textbox', { name: 'Name' }).fill('./cache.env');
    await page.locator('dialog [type=submit]').click();
    await paste('SIZE=1', editor('cache.env'));
    await step('cache', 'create');
    await deploy();
    expect((await stored()).files).toContainEqual({ path: 'cache.env', role: 'env', text: 'SIZE=1' });
    expect((await specOf('shop-cache')).env).toHaveProperty('SIZE');
  });

  it.skipIf(lacks('soak'))('begins an update with the edited files', async () => {
    const updates = async () => (await api<{ items: UpdateView[] }>('GET', '/stacks/shop/updates')).items;
    await follow('Edit');
    await see('Nothing changes.');
    await typeAtEndOf('nginx:1.27', 1, '9');
    await step('web', 'replace');
    await page.getByRole('checkbox', { name: 'Deploy as an update' }).check();
    await checkView('update');
    await deploy();
    expect(await updates()).toMatchObject([{ edits: [{ service: 'web', action: 'update' }] }]);
  });

  it.skipIf(lacks('soak'))('lists a removed stack, and deploys it again', async () => {
    const { files } = await stored();
    await api('DELETE', '/stacks/shop');
    await go('stacks');
    await card('Removed stacks').getByRole('link', { name: 'Edit' }).click();
    await step('web', 'create');
    await deploy();
    expect((await stored()).files).toEqual(files);
    await go('deploy/compose');
    await page.getByLabel('Stack name').fill('My Notes');
    await see('lowercase letters');
    await page.getByLabel('Stack name').fill('');
  });

  it('says that a name exists, forgets drafts at sign-out, and shows a viewer only the list', async () => {
    const { token } = await api<{ token: string }>('POST', '/api-tokens', { name: 'wall', role: 'viewer' });
    await go('deploy/compose');
    await paste(`${FILE}# swordfish`);
    await see('exists already');
    expect(await button('Deploy').count()).toBe(0);
    await go('stacks/shop');
    await card('Services').waitFor();
    expect(await drafts()).toContain('swordfish');
    // As on a busy machine, the page stalls after its request, for longer than the peer takes to break off the session's streams.
    await page.evaluate(`{
      const send = fetch;
      window.fetch = (path, options) => {
        const answer = send(path, options);
        if (options.method === 'DELETE') for (const end = Date.now() + 1500; Date.now() < end; );
        return answer;
      };
    }`);
    await button('Sign out').click();
    await page.getByLabel('API token').fill(token);
    expect(await drafts()).not.toContain('swordfish');
    await button('Sign in').click();
    await see('wall · viewer');
    await go('stacks/shop/revisions?from=1');
    await see('(current)');
    expect(await page.locator('main :is(button, select, .code)').count()).toBe(0);
    await follow('History');
    await see('Today');
    expect(await card('History').locator('button, input, a').count()).toBe(0);
  });
});
