import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Browser, Page } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { accessibilityProblems, launchBrowser, untilSignInWorks } from '#test/fixtures/browser.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PATIENT } from '#test/fixtures/environment.ts';

// One session in Chromium; the tests build on each other. SCREENSHOTS=DIR saves each view that is checked.

const MARKUP = '<img src=x onerror=alert(1)>';
const errors: string[] = [];
let cluster: TestCluster;
let browser: Browser;
let page: Page;
let victim: number;

const go = (path: string) => page.goto(new URL(`/#/${path}`, page.url()).href);
const see = (text: string | RegExp) => page.getByText(text).first().waitFor();
const card = (name: string) => page.getByRole('region', { name, exact: true });
const button = (name: string) => page.getByRole('button', { name, exact: true });
const fill = (label: string, text: string) => page.getByLabel(label, { exact: true }).fill(text);
const follow = (name: string) => page.getByRole('link', { name, exact: true }).first().click();

async function confirm(): Promise<void> {
  await page.locator('dialog [type=submit]').press('Enter');
  await page.locator('dialog').waitFor({ state: 'detached' });
}

async function screenshot(name: string): Promise<void> {
  if (process.env.SCREENSHOTS)
    await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
}

async function checkView(name: string): Promise<void> {
  await screenshot(name);
  expect.soft(await accessibilityProblems(page), name).toEqual([]);
  expect.soft(await page.evaluate('document.documentElement.scrollWidth <= innerWidth'), `${name} fits`).toBe(true);
}

/** A chain and a strategy whose best form runs only on that machine. */
async function startServicesOn(node: string): Promise<void> {
  const post = (path: string, body: object) => cluster.call(1, 'POST', `/v1/${path}`, body);
  const command = [
    process.execPath,
    '-e',
    `http.createServer().listen(process.env.PORT, () => console.log('listening'))`,
  ];
  const constraints = [`node.name==${node}`];
  const variants = { accurate: { constraints }, fast: { accuracy: 0.8 } };
  await post('chains', { name: 'camera', handlers: { detect: { command, time: '5ms', variants } } });
  for (const [name, more] of Object.entries({ large: { constraints }, small: {} }))
    await post('architectures', { name, endpoint: { port: 80 }, tasks: [{ name: 'api', command, ...more }] });
  await post('strategies', { name: 'faces', port: await freePort(), main: 'large', replacements: ['small'] });
  const started = await Promise.all([
    cluster.cli(1, ['chain', 'start', 'camera']),
    cluster.cli(1, ['strategy', 'start', 'faces', '--serve']),
  ]);
  expect(started).toMatchObject([{ code: 0 }, { code: 0 }]);
}

const legend = (title: string) => page.locator('figure', { hasText: title }).locator('.legend');

/** The number of separate stretches in which a chart has its first series' colour. */
const stretchesOf = (title: string) =>
  page
    .locator('figure', { hasText: title })
    .locator('canvas')
    .evaluate((canvas) => {
      const { width, height, data } = canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height);
      const isBlue = (i: number) => data[4 * i + 3] > 100 && data[4 * i + 2] - data[4 * i] > 100;
      const columns = Array.from({ length: width }, (_, x) =>
        Array.from({ length: height }, (_, y) => isBlue(y * width + x)).includes(true),
      );
      return columns.filter((isDrawn, x) => isDrawn && !columns[x - 1]).length;
    });

/** Chromium logs every failed request. */
const allowErrors = (pattern: RegExp) =>
  expect.soft(errors.splice(0).filter((text) => !pattern.test(text))).toEqual([]);

describe.skipIf(lacks('program:chromium', 'program:script', 'root'))('the web page', () => {
  beforeAll(async () => {
    browser = await launchBrowser();
    cluster = new TestCluster(PATIENT);
    for (const node of [1, 2, 3]) cluster.extras.set(node, { env: { TASKORG_TELEMETRY_INTERVAL: '500ms' } });
    [page] = await Promise.all([
      browser.newPage({ viewport: { width: 1360, height: 980 }, reducedMotion: 'reduce' }),
      cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' }),
    ]);
    page.setDefaultTimeout(WAIT_MS);
    page.on('pageerror', (error) => errors.push(String(error)));
    page.on(
      'console',
      (message) => message.type() === 'error' && errors.push(`${message.text()} ${message.location().url}`),
    );
    await untilSignInWorks(cluster, 1);
  });
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') console.error(await page.locator('body').textContent(), errors);
    await page.keyboard.press('Escape');
    expect(errors.splice(0)).toEqual([]);
  });
  afterAll(() => Promise.all([browser?.close(), cluster?.dispose()]));

  it('signs in with the link of task-org ui, within 200 kB', async () => {
    const link = (await cluster.cli(1, ['ui', '--print'])).stdout.trim();
    const response = await page.goto(new URL(link).origin);
    expect(response?.headers()['content-security-policy']).toMatch(/^default-src 'none'(?!.*unsafe)/);
    await see('API token');
    await checkView('sign-in');
    await page.goto(link);
    await see('Nothing runs here yet');
    expect(page.url()).not.toContain('code=');
    expect(
      await page.evaluate('performance.getEntries().reduce((sum, one) => sum + (one.encodedBodySize ?? 0), 0)'),
    ).toBeLessThan(200_000);
  });

  it('drains a machine, deploys from the form and shows logs as text', async () => {
    // Keeps the task off the page's own peer.
    await follow('node1');
    await button('Drain').click();
    await confirm();
    await go('deploy');
    await fill('Name', 'notes');
    await fill(
      'Command',
      `sh -c 'test -f data/note || echo first > data/note; echo "${MARKUP}" note=$(cat data/note); exec sleep 9999'`,
    );
    await fill('Volumes', 'data:/data');
    await fill('Memory limit', 'plenty');
    await button('Deploy').click();
    await page.getByRole('alert').getByText('memory').waitFor();
    allowErrors(/status of 400/);
    await checkView('deploy');
    await fill('Memory limit', '64m');
    await button('Deploy').click();
    await follow('Logs');
    await see(`${MARKUP} note=first`);
    await go('machines/node1');
    await button('Undrain').click();
    await button('Drain').waitFor();
  });

  it('backs up, and changes the data in a terminal', async () => {
    await cluster.call(1, 'POST', '/v1/tasks', sleeper('web', { replicas: 3 }));
    await cluster.call(1, 'POST', '/v1/tasks', sleeper('worker', { replicas: 2 }));
    await go('tasks/notes/backups');
    await button('Back up now').click();
    await see('Backup saved');
    await follow('Terminal');
    await button('Connect').click();
    await page.locator('.xterm textarea:focus').waitFor({ state: 'attached' });
    await page.keyboard.insertText('echo second > data/note; echo $((6 * 7))');
    await page.keyboard.type('ok\n');
    await see('42ok');
    await checkView('terminal');
    await cluster.call(1, 'POST', '/v1/tasks/notes/backup');
  });

  it.skipIf(lacks('soak', 'sandbox', 'program:gcc'))('runs a C program and downloads its output', async () => {
    await go('code/new');
    await fill('Source code', '#include <stdio.h>\nint main() { int n; scanf("%d", &n); printf("%d\\n", n * n); }');
    await fill('Standard input', '12');
    await button('Run').click();
    await card('stdout').getByText('144').waitFor();
    const [download] = await Promise.all([
      page.waitForEvent('download'),
      page.getByRole('button', { name: /^stdout/ }).click(),
    ]);
    expect(readFileSync(await download.path(), 'utf8')).toBe('144\n');
    await checkView('run');
    await go('code?status=success');
    await see('main.c');
  });

  it.skipIf(lacks('soak'))('shows jobs and machines with their charts', async () => {
    await page.emulateMedia({ colorScheme: 'dark' });
    await cluster.call(1, 'POST', '/v1/jobs', { name: 'sum', command: 'expr 4000 + 321' });
    await go('jobs/sum');
    await see('4321');
    await see('succeeded');
    await follow('Jobs');
    await page.locator('canvas').first().waitFor();
    await checkView('jobs');
    await go('machines/node2');
    await page.locator('canvas').first().waitFor();
    await checkView('machine');
    await follow('Machines');
    await see('mDNS is off');
    await card('Disk space').getByText('node2', { exact: true }).waitFor();
  });

  it('says what a stopped task would lose, and what would become of chains and strategies', async () => {
    const { node } = await cluster.untilRunning(1, 'notes');
    const command = ['sh', '-c', 'date > data/day; exec sleep 9999'];
    const archive = sleeper('archive', { command, volumes: ['data:/data'], constraints: ['node.name==node1'] });
    await cluster.call(1, 'POST', '/v1/tasks', archive);
    const sensor = { command: ['sh', '-c', 'echo reading 17; exec sleep 9999'], constraints: [`node.name==${node}`] };
    await cluster.call(1, 'POST', '/v1/tasks', sleeper('sensor', sensor));
    await startServicesOn(node);
    await cluster.untilRunning(1, 'archive');
    await cluster.call(1, 'POST', '/v1/tasks/archive/stop');
    await go('');
    await page.getByRole('row', { name: 'archive nothing 3 (2 wanted)' }).waitFor();
    for (const args of [
      ['ps', '-a'],
      ['volume', 'ls'],
    ])
      expect((await cluster.cli(1, args)).stdout).toMatch(/archive.* 3 \(2 wanted\)/);
    await page.getByLabel('If I lost').selectOption(node);
    await see(/Chain camera would .*detect \(fast\) on node/);
    await see(/Strategy faces would .* as faces-small/);
    await see(/node\d, as faces-small/);
    await checkView('what-if');
  });

  it("shows a killed peer's task come back, and why", async () => {
    await page.emulateMedia({ colorScheme: 'light' });
    await follow('Overview');
    const { node } = await cluster.untilRunning(1, 'notes');
    await card(node).getByText('notes').waitFor();
    victim = Number(node.at(-1));
    await cluster.kill(victim);
    await page.getByRole('link', { name: /^sensor · (lost|moving)/ }).click();
    await follow('Logs');
    await card('Logs')
      .getByText(new RegExp(`reading 17.*${node} does not answer`, 's'))
      .waitFor();
    await checkView('logs-dead');
    await expect(cluster.call(1, 'POST', '/v1/tasks/sensor/stop')).rejects.toThrow('may still run');
    await follow('Overview');
    await card(`Failover of ${node}`)
      .getByText(/notes runs on node/)
      .waitFor();
    await see('Strategy faces has been on its fallback faces-small');
    await see(/^(\d) of \1 replicas back/);
    const steps = (await card(`Failover of ${node}`).getByRole('listitem').allTextContents()).join('\n');
    for (const effects of [
      'notes is taken .*notes is assigned .*notes runs',
      'chain camera replanned.*chain camera runs again',
      'strategy faces deploys faces-small.*strategy faces switched from faces-large to faces-small',
    ])
      expect(steps).toMatch(new RegExp(`${node} is declared dead.*${effects}`, 's'));
    await see('Losing a voter now');
    await checkView('overview');
    await card(`Failover of ${node}`).getByRole('link', { name: 'notes' }).first().click();
    await card('Decisions, newest first')
      .getByText(new RegExp(`${node} .*(dead|lease)`))
      .first()
      .waitFor();
    await page
      .getByRole('figure', { name: 'Phases of the outage' })
      .getByText(/^detection\d+\.\d+ s$/)
      .waitFor();
    await checkView('why');
    await follow('Logs');
    await see(/note=first.*moved to node\d.*note=second/s);
    await page.locator('pre mark', { hasText: 'moved to' }).waitFor();
    await checkView('logs');
    await page.getByLabel('Runs').selectOption('previous');
    await page.locator('pre', { hasText: 'note=first', hasNotText: 'note=second' }).waitFor();
    await cluster.restart(victim);
  });

  it.skipIf(lacks('soak'))(
    'charts a task across its move, and a machine without a line across its outage',
    async () => {
      const { node } = await cluster.untilRunning(1, 'notes');
      await go('tasks/notes/usage');
      await legend('Memory')
        .getByText(new RegExp(`On ${node} [\\d.]+ [KM]iB`))
        .waitFor();
      // The limit comes with a request of its own.
      await expect
        .poll(() => legend('Memory').textContent(), { timeout: WAIT_MS })
        .toMatch(new RegExp(`On node${victim} .*Limit 64 MiB`));
      expect(await legend('CPU').textContent()).toContain('No limit');
      await checkView('usage');
      await until('the machine has a new sample', WAIT_MS, async () => {
        const path = `/v1/telemetry/sys_info?node=node${victim}&since=${Date.now() - 1000}`;
        return (await cluster.call<{ items: unknown[] }>(1, 'GET', path)).items.length > 0;
      });
      await go(`machines/node${victim}`);
      await legend('Disk')
        .getByText(/Disk [\d.]+%/)
        .waitFor();
      await expect.poll(() => stretchesOf('Disk')).toBeGreaterThanOrEqual(2);
      await checkView('outage');
    },
  );

  it('restores a backup on a phone, in the dark theme', async () => {
    await page.getByLabel('Theme').selectOption('dark');
    await page.setViewportSize({ width: 375, height: 700 });
    await go('tasks/notes/backups');
    const restore = page.locator('tr', { hasText: 'manual' }).getByText('Restore');
    await restore.waitFor();
    await checkView('phone');
    await restore.press('Enter');
    await confirm();
    // The dialog closes once the restore is accepted, while the page may still show the state before it.
    await see('Backup restored');
    await card('Backups').getByText('restored', { exact: true }).waitFor();
    expect(await card('Backups').getByText('newest', { exact: true }).count()).toBe(0);
    await see(/^running$/);
    expect((await cluster.cli(1, ['backup', 'ls', 'notes'])).stdout).toMatch(/notes\.0 +restored /);
    await follow('Logs');
    await page.locator('pre', { hasText: /note=first\s*$/ }).waitFor();
    await page.setViewportSize({ width: 1360, height: 800 });
  });

  it.skipIf(lacks('soak'))('moves and rolls back a task', async () => {
    await cluster.call(1, 'POST', '/v1/tasks', sleeper('app'));
    const { node } = await cluster.untilRunning(1, 'app');
    await go('tasks/app');
    await button('Move').click();
    await confirm();
    await cluster.untilTask(1, 'app', (task) => task.node !== node && task.state === 'running', 'moved');
    await cluster.call(1, 'PUT', '/v1/tasks/app', sleeper('app', { command: ['sleep', '777'] }));
    await see('sleep 777');
    await follow('Revisions');
    await button('Roll back').click();
    await confirm();
    await follow('Summary');
    await see('sleep 100000');
  });

  it.skipIf(lacks('soak'))('previews and deploys a Compose file', async () => {
    await go('deploy/compose');
    await fill('compose.yaml', 'name: shop\nservices:\n  cache:\n    image: redis:7\n');
    await card('Plan').getByText('create').waitFor();
    await button('Deploy').click();
    await card('Services').getByText('redis:7').first().waitFor();
    await checkView('stack');
    await go('events?q=shop');
    await page.locator('td', { hasText: 'shop' }).first().waitFor();
  });

  it('offers a viewer no changes, and continues on another peer, which has no quorum', async () => {
    const { token } = await cluster.call<{ token: string }>(1, 'POST', '/v1/api-tokens', {
      name: 'wall',
      role: 'viewer',
    });
    await go('');
    await see('3 voters alive');
    await go('tasks/web');
    await button('Sign out').click();
    await fill('API token', token);
    await Promise.all([page.waitForResponse('**/v1/endpoints'), button('Sign in').click()]);
    await card('Replicas').waitFor();
    expect(await page.locator('main button').count()).toBe(0);
    await Promise.all([cluster.kill(1), cluster.kill(victim)]);
    await see('Lost contact with node1');
    await screenshot('lost-contact');
    await page.getByRole('button', { name: `Continue on node${victim === 2 ? 3 : 2}` }).click();
    await see('No quorum.');
    expect(new URL(page.url()).hash).toBe('#/tasks/web');
    await checkView('no-quorum');
    allowErrors(/net::ERR_/);
  });
});
