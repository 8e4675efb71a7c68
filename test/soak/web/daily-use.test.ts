import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Browser, Page } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { accessibilityProblems, launchBrowser } from '#test/fixtures/browser.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Links, a stack's log, usage and the menu, in one session; the tests build on each other.
// With the soak tests, the cluster has three peers. SCREENSHOTS=DIR saves each view that is checked.

const WIDE = { width: 1360, height: 860 };
const PHONE = { width: 375, height: 700 };
/** In the clear or sealed. */
const VALUE = /swordfish|task-org-sealed/;
const WORKERS = Array.from({ length: 6 }, (_, i) => `worker${i}`);
const cluster = new TestCluster(PATIENT);
const errors: string[] = [];
let browser: Browser;
let page: Page;
let port: number;

const go = (path: string) => page.goto(new URL(`/#/${path}`, page.url()).href);
const button = (name: string) => page.getByRole('button', { name, exact: true });
const api = <T>(method: string, path: string, body?: object) => cluster.call<T>(1, method, `/v1${path}`, body);
const log = () => page.locator('pre.console');
const inbox = (service: string): string => join(cluster.dir, `${service}.txt`);
const untilLogged = (text: string) => log().getByText(text).first().waitFor();
const said = async () => (await log().textContent())?.match(/(?<=said )\w+/g);
const createToken = async (name: string, more: object = {}) =>
  (await api<{ token: string }>('POST', '/api-tokens', { name, role: 'viewer', ...more })).token;

/** What has arrived after a moment, since some routes never end. */
async function read(path: string, token: string): Promise<{ status: number; text: string }> {
  const response = await fetch(new URL(path, page.url()), { headers: { authorization: `Bearer ${token}` } });
  const signal = AbortSignal.timeout(/watch|follow=true/.test(path) ? 1000 : WAIT_MS);
  let text = '';
  const sink = new WritableStream({ write: (chunk) => void (text += Buffer.from(chunk)) });
  await response.body?.pipeTo(sink, { signal }).catch((error) => expect(error.name).toBe('TimeoutError'));
  return { status: response.status, text };
}

/** Prints each text that `say` gives it, once. */
function service(name: string, more: object = {}) {
  const script = `const file = ${JSON.stringify(inbox(name))};
    if (process.env.PORT) http.createServer((_, response) => response.end('the shop')).listen(process.env.PORT);
    setInterval(() => fs.existsSync(file) && fs.statSync(file).size && (process.stdout.write(fs.readFileSync(file)), fs.rmSync(file)), 50)`;
  return sleeper(`shop-${name}`, { command: [process.execPath, '-e', script], ...more });
}
const say = (name: string, text: string): void => writeFileSync(inbox(name), `${text}\n`);

async function deploy(more: object[] = []): Promise<void> {
  const workers = WORKERS.map((name) =>
    sleeper(`shop-${name}`, { command: ['sh', '-c', 'echo ready; exec sleep 9999'] }),
  );
  const web = service('web', { ports: [{ host: port, container: 80, mode: 'ingress' }] });
  await api('PUT', '/stacks/shop', {
    tasks: [web, service('db'), ...workers, ...more].map((task) => ({ ...task, stack: 'shop' })),
  });
}

async function checkView(name: string): Promise<void> {
  for (const size of [PHONE, WIDE]) {
    await page.setViewportSize(size);
    const path = join(process.env.SCREENSHOTS ?? '', `${name}${size === WIDE ? '' : '-narrow'}.png`);
    if (process.env.SCREENSHOTS) await page.screenshot({ path, fullPage: true });
    expect.soft(await page.evaluate('document.documentElement.scrollWidth <= innerWidth'), `${name} fits`).toBe(true);
  }
  expect.soft(await accessibilityProblems(page), name).toEqual([]);
}

describe.skipIf(lacks('program:chromium', 'root'))('the page in daily use', { timeout: 120_000 }, () => {
  beforeAll(async () => {
    for (const node of [1, 2, 3]) cluster.extras.set(node, { env: { TASKORG_TELEMETRY_INTERVAL: '500ms' } });
    const peers = lacks('soak') ? 1 : 3;
    [browser, port] = await Promise.all([
      launchBrowser(),
      freePort(),
      cluster.fleet.form({ peers, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' }),
    ]);
    page = await browser.newPage({ viewport: WIDE, reducedMotion: 'reduce' });
    page.setDefaultTimeout(WAIT_MS);
    page.on('pageerror', (error) => errors.push(String(error)));
    await until('the version', WAIT_MS, async () => (await cluster.cluster(1)).version.current === RECORDS_VERSION);
    await deploy();
    await page.goto((await api<{ url: string }>('POST', '/sign-in-links', {})).url);
    await page.getByRole('heading', { name: 'Overview' }).waitFor();
  });
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') console.error(await page.locator('body').textContent());
    expect(errors.splice(0)).toEqual([]);
  });
  afterAll(() => Promise.all([browser?.close(), cluster.dispose()]));

  it('links a published port to where the service answers', async () => {
    for (const view of ['tasks', 'stacks/shop', 'tasks/shop-web']) {
      await go(view);
      const url = await page.getByRole('link', { name: `${port}→80/tcp` }).getAttribute('href');
      expect(url).toBe(`http://127.0.0.1:${port}`);
      await expect.poll(async () => (await fetch(url ?? '')).text(), { timeout: WAIT_MS }).toBe('the shop');
    }
    await checkView('summary');
  });

  it('merges the logs of more services than a browser has connections, as text with colours', async () => {
    await go('stacks/shop');
    await expect.poll(() => log().getByText('ready').count(), { timeout: WAIT_MS }).toBe(WORKERS.length);
    for (const [name, word] of Object.entries({ web: 'one', db: 'two' })) {
      say(name, `\x1b]0;title\x07\x1b[2K\x1b[34mINFO\x1b[0m \x1b[1;41m<b>\x1b[0m said ${word}`);
      await untilLogged(`said ${word}`);
    }
    say('web', 'said three');
    await untilLogged('said three');
    await page.reload();
    await expect.poll(said, { timeout: WAIT_MS }).toEqual(['one', 'two', 'three']);
    expect(await log().textContent()).toMatch(/^[\d-]{10} [\d:]{8} (UTC|[+-]\d\d:\d\d) shop-db-1 INFO <b> said two$/m);
    const colors = await page.evaluate<string[]>(`['shop-web-1 ', 'shop-db-1 ', 'INFO', 'said three'].map((text) =>
      getComputedStyle([...document.querySelectorAll('.console :is(b, span)')].find((one) => one.textContent === text)).color)`);
    expect(new Set(colors).size).toBe(4);
    await checkView('stack-log');
    await page.getByLabel('Filter lines').fill('INFO <b>');
    await expect.poll(said).toEqual(['one', 'two']);
    await page.getByLabel('Filter lines').fill('');
  });

  it('goes on across a stop and a new service, and loses nothing while paused', async () => {
    await button('Pause').click();
    await api('POST', '/tasks/shop-db/stop');
    await cluster.untilTask(1, 'shop-db', ({ state }) => state === 'stopped', 'stopped');
    say('db', 'said four');
    await deploy([service('cache')]);
    await api('POST', '/tasks/shop-db/start');
    await until('it is kept', WAIT_MS, async () => (await cluster.cli(1, ['logs', 'shop-db'])).stdout.includes('four'));
    expect(await said()).toEqual(['one', 'two', 'three']);
    await button('Follow').click();
    say('cache', 'said five');
    await expect.poll(said, { timeout: WAIT_MS }).toEqual(['one', 'two', 'three', 'four', 'five']);
    await log()
      .locator('mark', { hasText: /shop-db-1 .*(restarted on|moved to)/ })
      .waitFor();
  });

  it.skipIf(lacks('soak'))("goes on across a failover, and a restart of the page's own peer", async () => {
    const tasks = await Promise.all(['web', 'db', 'cache'].map((name) => cluster.untilRunning(1, `shop-${name}`)));
    const task = tasks.find(({ node }) => node !== 'node1');
    if (!task) throw new Error('every service runs on node1');
    const victim = Number(task.node.at(-1));
    await cluster.kill(victim);
    await log()
      .locator('mark', { hasText: new RegExp(`${task.name}-1 .*moved to`) })
      .first()
      .waitFor();
    await cluster.untilTask(1, task.name, ({ node, state }) => node !== task.node && state === 'running', 'moved');
    say(task.name.replace('shop-', ''), 'said six');
    const all = ['one', 'two', 'three', 'four', 'five', 'six'];
    await expect.poll(said, { timeout: WAIT_MS }).toEqual(all);
    await checkView('stack-log-failover');
    await cluster.restart(victim);
    await cluster.kill(1);
    await page.getByText('Lost contact').waitFor();
    expect(await said()).toEqual(all);
    await cluster.restart(1);
    say('db', 'said seven');
    await expect.poll(said, { timeout: WAIT_MS }).toEqual([...all, 'seven']);
  });

  it('shows the last lines of a long log, pauses when scrolled up, and downloads all of it', async () => {
    say('web', Array.from({ length: 3000 }, (_, i) => `request ${i}`).join('\n'));
    await untilLogged('request 2999');
    await untilLogged('Download the log for earlier lines');
    expect(await log().locator('div').count()).toBe(2000);
    expect(await button('Follow').count()).toBe(0);
    await log().press('Home');
    await button('Follow').waitFor();
    const [download] = await Promise.all([page.waitForEvent('download'), button('Download log').click()]);
    const text = readFileSync(await download.path(), 'utf8');
    expect(download.suggestedFilename()).toBe('shop.log');
    expect(text).toMatch(/^[\dT:.-]+Z shop-web-1 \| INFO <b> said one$.*said two.*request 0$/ms);
    expect(text.match(/request \d+/g)).toHaveLength(3000);
  });

  it('sorts tasks by memory, and shows none for a stopped task', async () => {
    await api('POST', '/tasks/shop-cache/stop');
    await go('tasks');
    await page.getByLabel('Sort by').selectOption('memory');
    const cells = (label: string) => page.locator(`td[data-label=${label}]`).allTextContents();
    await expect.poll(async () => (await cells('Memory')).join(), { timeout: WAIT_MS }).toMatch(/^([\d.]+ .iB,){8}–$/);
    expect((await cells('CPU')).join()).toMatch(/^([\d.]+%,){8}–$/);
    expect((await cells('Name')).slice(0, 2).sort()).toEqual(['shop-db', 'shop-web']);
    await checkView('tasks');
  });

  it('folds the menu on a phone, for the keyboard too', async () => {
    const machines = page.getByRole('list', { name: 'Cluster' }).getByRole('link', { name: 'Machines' });
    expect([await machines.isVisible(), await button('Menu').isVisible()]).toEqual([true, false]);
    await page.setViewportSize(PHONE);
    expect(await machines.isVisible()).toBe(false);
    await button('Menu').press('Enter');
    await page.getByRole('button', { name: 'Menu', expanded: true }).waitFor();
    expect(await accessibilityProblems(page)).toEqual([]);
    if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, 'menu.png') });
    await machines.press('Escape');
    await page.locator('button:focus[aria-expanded=false]').waitFor();
    await page.keyboard.press('Enter');
    await machines.press('Enter');
    await page.locator('main:focus', { hasText: 'Machines' }).waitFor();
    expect(await machines.isVisible()).toBe(false);
    await page.setViewportSize(WIDE);
  });

  it("gives a limited token only its own stack's log, and no usage", async () => {
    const [own, other] = [
      await createToken('own', { role: 'operator', stacks: ['shop'] }),
      await createToken('other', { role: 'operator', stacks: ['blog'] }),
    ];
    expect(await read('/v1/stacks/shop/logs', own)).toEqual({ status: 200, text: expect.stringContaining('said one') });
    expect((await read('/v1/stacks/shop/logs', other)).status).toBe(403);
    expect((await read('/v1/stacks/blog/logs', other)).status).toBe(404);
    expect((await read('/v1/telemetry/usage', own)).status).toBe(403);
  });

  it("shows a viewer no variable's value, in any view or in the answer of any route that a view calls", async () => {
    const environment = 'environment: {PASSWORD: $PASSWORD, KEY: swordfish-key}';
    for (const version of [1, 2]) {
      const compose = `services:\n  db: {image: "postgres:17", ${environment}}`;
      await api('POST', '/stacks', { name: 'vault', compose, env: `PASSWORD=swordfish-${version}` });
    }
    await api('POST', '/jobs', { name: 'sum', command: 'true', env: { KEY: 'swordfish' } });
    expect(JSON.stringify(await api('GET', '/tasks/vault-db'))).toMatch(VALUE);
    const token = await createToken('wall');
    await go('deploy');
    await button('Sign out').click();
    const called = new Set<string>();
    page.on('request', (one) => one.method() === 'GET' && one.url().includes('/v1/') && called.add(one.url()));
    await page.getByLabel('API token').fill(token);
    await button('Sign in').click();
    await page.getByText('wall · viewer').waitFor();
    const hrefs = () =>
      page.evaluate<string[]>(`[...document.querySelectorAll('a[href^="#/"]')].map((a) => a.hash.slice(2))`);
    const views = new Set(['stacks/vault/edit', 'tasks/vault-db/edit']);
    for (const view of views) {
      await go(view);
      await page.evaluate('new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve, 20)))');
      await page.locator('main', { hasNotText: 'Loading…' }).waitFor();
      expect(await page.content(), view).not.toMatch(VALUE);
      for (const next of await hrefs())
        if (!/shop|vault-db\/\w+\/|^stacks\/vault\/vault-db\/(?!summary)/.test(next)) views.add(next);
    }
    expect([...views]).toEqual(
      expect.arrayContaining(['tasks/vault-db/definition', 'tasks/vault-db/revisions', 'jobs/sum']),
    );
    const answers = await Promise.all([...called].map(async (url) => `${url} ${(await read(url, token)).text}`));
    expect(answers.filter((text) => VALUE.test(text))).toEqual([]);
    expect(answers.join()).toContain('"PASSWORD":"(hidden)"');
  });
});
