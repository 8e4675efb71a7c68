import type { Browser, Page } from 'playwright-core';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { launchBrowser, layoutProblems } from '#test/fixtures/browser.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import type { Problem } from '#features/monitoring/status/text.ts';

// Every view with ten stacks of three processes each. SCREENSHOTS=DIR saves the pictures. The tests build on each other.

const LONG = 'paperless_documents_of_the_whole_family';
const STACKS = [
  LONG,
  ...'immich nextcloud jellyfin vaultwarden home-assistant gitea pihole wiki monitoring'.split(' '),
];
const FAILING = [`${LONG}-machine_learning`, 'gitea-web', 'wiki-machine_learning'];

let cluster: TestCluster;
let browser: Browser;
let page: Page;
const wait = { timeout: WAIT_MS };
const api = <T>(method: string, path: string, body?: object) => cluster.call<T>(1, method, `/v1${path}`, body);
const go = (path: string) => page.goto(new URL(`/#/${path}`, page.url()).href);
const see = (text: string | RegExp) => page.getByText(text).first().waitFor();
const card = (name: string) => page.getByRole('region', { name, exact: true });
const button = (name: string) => page.getByRole('button', { name, exact: true }).last();
const tasksWhere = async (holds: (task: TaskView) => boolean) =>
  (await api<{ items: TaskView[] }>('GET', '/tasks?all=true')).items
    .flatMap((task) => (holds(task) ? task.name : []))
    .sort();

async function confirm(action: string): Promise<void> {
  await button(action).click();
  await page.locator('dialog [type=submit]').click();
}

async function signIn(role = 'admin'): Promise<void> {
  await page?.close();
  page = await browser.newPage({ reducedMotion: 'reduce' });
  page.setDefaultTimeout(WAIT_MS);
  await page.goto((await api<{ url: string }>('POST', '/sign-in-links', { role })).url);
  await see('Machines alive');
}

const tasksOf = (stack: string) =>
  ['web', 'database', 'machine_learning'].map((service) => ({
    name: `${stack}-${service}`,
    stack,
    service,
    runtime: 'process',
    command: FAILING.includes(`${stack}-${service}`)
      ? ['no-such-program']
      : ['sh', '-c', 'echo ready; exec sleep 3000'],
    ...(service === 'database' && { volumes: [`${stack}_data:/data`], backup: stack === 'pihole' ? 'off' : '1m' }),
  }));

describe.skipIf(lacks('soak', 'program:chromium', 'root'))('the page with ten stacks', { timeout: 600_000 }, () => {
  beforeAll(async () => {
    [browser, cluster] = await Promise.all([launchBrowser(), TestCluster.start(3)]);
    await until('version 11', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 11);
    await signIn();
  }, 120_000);
  afterAll(() => Promise.all([browser?.close(), cluster?.dispose()]), 120_000);

  it('does not say that all is well while it cannot ask', async () => {
    await see('No problem found');
    await page.route('**/v1/cluster/capacity', (route) => route.abort());
    await see('The check for problems failed');
    expect(await page.getByText('No problem found').count()).toBe(0);
    await page.unrouteAll();
  });

  it('begins with the problems of status, and groups tasks by stack', async () => {
    for (const stack of STACKS) await api('PUT', `/stacks/${stack}`, { tasks: tasksOf(stack) });
    await see('27 of 30');
    await see('3 failed');
    const lines = async () => {
      const { problems } = JSON.parse((await cluster.cli(1, ['status', '--format', 'json'])).stdout) as {
        problems: Problem[];
      };
      const shown = await card('Problems').getByRole('listitem').allTextContents();
      const absent = problems.filter(({ name, problem }) => !shown.some((line) => line.includes(name + problem)));
      return { absent, extra: shown.length - problems.length };
    };
    await expect.poll(lines, { timeout: 4 * WAIT_MS }).toEqual({ absent: [], extra: 0 });
    expect(await page.locator('main .card').first().getAttribute('aria-label')).toBe('Problems');
    await expect.poll(() => card('Stacks').getByRole('link').count(), wait).toBe(10);
    await card('Stacks').getByText('gitea · 2 running, 1 failed').waitFor();
    await card('Problems').getByRole('link', { name: 'Task gitea-web' }).click();
    await card('Decisions, newest first').waitFor();
  });

  it('fits every view on a phone and on a desktop', async () => {
    await api('POST', '/allow', { all: true, entries: ['host-network', `${cluster.dir}/${LONG}:ro`] });
    await api('POST', '/secrets', { name: `${LONG}_password`, data: 'eA==' });
    await api('POST', '/jobs', { name: 'nightly-report', command: ['echo', 'done'] });
    const linksIn = (selector: string) =>
      page.evaluate<string[]>(`[...document.querySelectorAll('${selector} a')].map(({ hash }) => hash.slice(2))`);
    const paths = new Set([
      ...(await linksIn('#menu')),
      ...['domains', 'code/new', 'deploy/task', 'machines/node1', 'jobs/nightly-report'],
      ...['', '/edit', '/history', '/revisions'].map((rest) => `stacks/${LONG}${rest}`),
      `tasks/${LONG}-database/summary`,
      `tasks/${FAILING[0]}/why`,
    ]);
    for (const path of paths) {
      await go(path);
      await page.reload();
      await page.locator('h1').waitFor();
      await expect.poll(() => page.getByText(/^(Loading|Checking.*)…$/).count(), wait).toBe(0);
      expect.soft(await page.getByText(/^Not found|This page failed/).count(), path).toBe(0);
      if (!path.endsWith('/why')) for (const tab of await linksIn('.tabs')) paths.add(tab);
      expect
        .soft(await layoutProblems(page, path.replace(LONG, 'long').replaceAll('/', '-') || 'overview'))
        .toEqual([]);
    }
  });

  it('shows Sign out on a laptop, and a task in two lines on a phone', async () => {
    await go('tasks?q=immich-web');
    await page.setViewportSize({ width: 1366, height: 800 });
    const { y = Infinity, height = 0 } = (await button('Sign out').boundingBox()) ?? {};
    expect(y + height).toBeLessThan(800);
    await page.setViewportSize({ width: 375, height: 700 });
    expect((await page.getByRole('row', { name: 'immich-web' }).boundingBox())?.height).toBeLessThan(80);
  });

  it('stops the selected tasks that a search shows, and starts one from its row', async () => {
    await go('tasks');
    for (const name of ['immich-web', 'immich-database', 'wiki-web'])
      await page.getByLabel(`Select ${name}`, { exact: true }).check();
    await page.getByLabel('Search tasks').fill('immich');
    await see('2 selected');
    expect(await layoutProblems(page, 'selection')).toEqual([]);
    await confirm('Stop');
    await see('2 of 2 tasks stopping');
    expect(await tasksWhere(({ desired }) => desired === 'stopped')).toEqual(['immich-database', 'immich-web']);
    await button('Start immich-web').click();
    await expect.poll(() => tasksWhere(({ desired }) => desired === 'stopped')).toEqual(['immich-database']);
  });

  it('removes the selected stacks, and names one whose removal is refused', async () => {
    await go('stacks');
    for (const name of ['gitea', 'wiki']) await page.getByLabel(`Select ${name}`).check();
    await page.route('**/v1/stacks/gitea', (route) => route.abort());
    await confirm('Remove');
    await see(/1 of 2 stacks removed\s+gitea: /);
    await expect.poll(() => tasksWhere(({ name }) => /^(wiki|gitea)-web/.test(name)), wait).toEqual(['gitea-web']);
  });

  it('offers a viewer no action and no selection', async () => {
    await signIn('viewer');
    await go('tasks');
    await see('immich-web');
    expect(await page.locator('table :is(button, input)').count()).toBe(0);
  });
});
