import { execFileSync } from 'node:child_process';
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { Browser, Download, Locator, Page } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { DomainView } from '#features/network/https-domains/schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { directory, offsiteOf } from '#test/features/data/offsite/site.ts';
import { accessibilityProblems, editorText, launchBrowser } from '#test/fixtures/browser.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// The views that manage resources, edits and jobs, in one session; the tests build on each other.
// SCREENSHOTS=DIR saves each view that is checked, also in a narrow window.

const MARKUP = '<img src=x onerror=alert(1)>';
const WIDE = { width: 1360, height: 860 };
const cluster = new TestCluster();
const targetDir = join(cluster.dir, 'target');
const errors: string[] = [];
let browser: Browser;
let page: Page;
let viewerToken: string;

const go = (path: string) => page.goto(new URL(`/#/${path}`, page.url()).href);
const see = (text: string | RegExp) => page.getByText(text).first().waitFor();
const card = (name: string) => page.getByRole('region', { name, exact: true });
const row = (text: string) => page.getByRole('row').filter({ hasText: text });
const button = (name: string, within: Page | Locator = page) => within.getByRole('button', { name, exact: true });
const field = (label: string) => page.getByLabel(label, { exact: true });
const follow = (name: string) => page.getByRole('link', { name, exact: true }).first().click();
const api = <T>(method: string, path: string, body?: object) => cluster.call<T>(1, method, `/v1${path}`, body);
const specOf = async (task: string) => (await api<{ spec: TaskSpec }>('GET', `/tasks/${task}`)).spec;
const file = (name: string, text: string) => ({ name, mimeType: 'text/plain', buffer: Buffer.from(text) });

async function confirm(): Promise<void> {
  await page.locator('dialog [type=submit]').click();
  await page.locator('dialog').waitFor({ state: 'detached' });
}

/** Chromium logs every failed request. */
async function expectRefusal(text: string | RegExp): Promise<void> {
  await page.getByRole('alert').getByText(text).waitFor();
  expect(errors.splice(0).filter((one) => !/status of 40[09]/.test(one))).toEqual([]);
}

async function download(from: Locator): Promise<Download> {
  return (await Promise.all([page.waitForEvent('download'), from.click()]))[0];
}

async function replace(from: string, to: string): Promise<void> {
  const text = await editorText(field('YAML'));
  await field('YAML').press('Control+a');
  await page.keyboard.insertText(text.replace(from, to));
}

async function screenshot(name: string): Promise<void> {
  if (process.env.SCREENSHOTS)
    await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
}

async function checkView(name: string): Promise<void> {
  expect.soft(await accessibilityProblems(page), name).toEqual([]);
  for (const size of [{ width: 375, height: 700 }, WIDE]) {
    await page.setViewportSize(size);
    await screenshot(size === WIDE ? name : `${name}-narrow`);
    expect.soft(await page.evaluate('document.documentElement.scrollWidth <= innerWidth'), `${name} fits`).toBe(true);
  }
}

describe.skipIf(lacks('program:chromium', 'program:tar', 'root'))("the page's views", { timeout: 120_000 }, () => {
  beforeAll(async () => {
    for (const node of [1, 2]) cluster.extras.set(node, { mdns: true, env: { TASKORG_ALLOW: targetDir } });
    [browser] = await Promise.all([
      launchBrowser(),
      cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' }),
      cluster.launch(2),
    ]);
    page = await browser.newPage({ viewport: WIDE, reducedMotion: 'reduce' });
    page.setDefaultTimeout(WAIT_MS);
    page.on('pageerror', (error) => errors.push(String(error)));
    page.on('dialog', (dialog) => errors.push(`a script opened a dialog: ${dialog.message()}`));
    page.on('console', (one) => one.type() === 'error' && errors.push(`${one.text()} ${one.location().url}`));
    await until('version 9', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 9);
    await page.goto((await api<{ url: string }>('POST', '/sign-in-links', {})).url);
    await see('Nothing runs here yet');
  });
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') console.error(await page.locator('body').textContent(), errors);
    await page.keyboard.press('Escape');
    expect(errors.splice(0)).toEqual([]);
  });
  afterAll(() => Promise.all([browser?.close(), cluster.dispose()]));

  it('loads a view when it is first shown, and says what an empty one lacks', async () => {
    const views = {
      volumes: 'No volumes',
      images: 'No machine has',
      offsite: 'There is no off-site target',
      secrets: 'No configs',
      executors: 'offer their slots',
      jobs: 'No jobs',
      tokens: 'No tokens',
    };
    const loaded = () =>
      page.evaluate<string>('performance.getEntriesByType("resource").map((one) => one.name).join()');
    for (const [view, text] of Object.entries(views)) {
      expect(await loaded()).not.toContain(`assets/${view}-`);
      await go(view);
      await see(text);
      expect(await loaded()).toContain(`assets/${view}-`);
      await screenshot(`${view}-empty`);
    }
    // A view that imports a schema by mistake brings the schema library with it.
    const scripts = 'performance.getEntriesByType("resource").filter((one) => one.name.endsWith(".js"))';
    expect(await page.evaluate(`${scripts}.reduce((sum, one) => sum + one.encodedBodySize, 0)`)).toBeLessThan(75_000);
  });

  it('admits a waiting machine with its pairing code', async () => {
    const [, code = ''] = await cluster.peer(2).says(/--code ([\w-]+)/);
    await go('machines');
    await button('Admit', row('node2')).click();
    await field('Pairing code').fill('wrong');
    await button('Admit', page.locator('dialog')).click();
    await expectRefusal(/code/);
    await field('Pairing code').fill(code);
    await checkView('admit');
    await confirm();
    await card('Members')
      .getByRole('row', { name: /node2.*alive/ })
      .waitFor();
    expect((await api<{ items: unknown[] }>('GET', '/nodes')).items).toHaveLength(2);
    await card('Connections')
      .getByRole('row', { name: /node1.*node2.*direct.*127\.0\.0\.1.* ms/ })
      .waitFor();
    await checkView('machines');
  });

  it('stores, replaces and removes secrets, and never shows a value', async () => {
    await go('secrets');
    for (const name of ['key', 'spare']) {
      await button('New secret').click();
      await field('Name').fill(name);
      await field('Value').fill('first');
      await confirm();
    }
    await button('Replace', row('key')).click();
    await field('Or a file').setInputFiles(file('key.txt', 'swordfish ü'));
    await confirm();
    await api('POST', '/tasks', {
      ...sleeper('notes', { volumes: ['data:/data'], secrets: [{ source: 'key', env: 'KEY' }], env: { WORD: 'one' } }),
      command: ['sh', '-c', 'echo $WORD >> data/words; echo $KEY $(cat data/words); exec sleep 9999'],
    });
    await row('key').getByRole('link', { name: 'notes' }).waitFor();
    await checkView('secrets');
    expect(await page.content()).not.toContain('swordfish');
    await button('Remove').click();
    await confirm();
    await row('spare').waitFor({ state: 'detached' });
    await go('tasks/notes/logs');
    await see('swordfish ü one');
  });

  it('edits a task after a preview, and does not overwrite a newer change', async () => {
    await follow('Edit');
    await button('Preview').click();
    await see('Nothing changes.');
    await replace('WORD: (hidden)', 'WORD: lost');
    await button('Preview').click();
    await button('Deploy').waitFor();
    await api('PUT', '/tasks/notes/backup', { backup: { every: '7m' } });
    await button('Deploy').click();
    await expectRefusal('changed after this edit began');
    await button('Load the current definition').click();
    await card('Your earlier edit, not deployed').getByText('WORD: lost').waitFor();
    await replace('WORD: (hidden)', `WORD: two\n  NOTE: ${MARKUP}`);
    await button('Preview').click();
    await row('env.NOTE').getByText(MARKUP).waitFor();
    await checkView('edit-task');
    await button('Deploy').click();
    await follow('Logs');
    await see('swordfish ü one two');
    expect((await specOf('notes')).backup?.everyMs).toBe(420_000);
  });

  it('edits a stack that has no stored files, and keeps the values that it hides', async () => {
    const service = (service: string, more: object) => ({ name: `shop-${service}`, stack: 'shop', service, ...more });
    const tasks = [
      service('db', { image: 'postgres:17', env: { PASSWORD: 'swordfish' } }),
      service('web', { image: 'nginx:1' }),
    ];
    await api('PUT', '/stacks/shop', { tasks });
    const before = await specOf('shop-db');
    await go('stacks/shop');
    await follow('Edit');
    expect(await editorText(field('YAML'))).toContain('PASSWORD: (hidden)');
    await replace('postgres:17', 'postgres:18');
    await button('Preview').click();
    await card('Changes').getByText('postgres:18').waitFor();
    await checkView('edit-stack');
    await button('Deploy').click();
    await card('Services').getByText('postgres:18').first().waitFor();
    expect(await specOf('shop-db')).toEqual({ ...before, image: 'postgres:18' });
  });

  it('lists images, and says why a pull or a removal failed', async () => {
    await go('images');
    await card('On all machines').getByRole('row', { name: 'postgres:18' }).getByText('shop-db').waitFor();
    await button('Check now').click();
    await see('Check finished');
    await card('Updates').getByRole('row', { name: 'shop-db' }).getByText('no registry digest is known').waitFor();
    // These peers have no engine.
    const items = [{ image: 'old:1', id: `sha256:${'3f'.repeat(32)}`, sizeBytes: 5e7, nodes: ['node2'], tasks: [] }];
    const kept = [{ node: 'node2', image: 'old:1', outcome: 'in-use', reason: 'a container uses it' }];
    await page.route('**/v1/images', (route) => route.fulfill({ json: { items } }));
    await page.route('**/v1/images/remove', (route) => route.fulfill({ json: { items: kept } }));
    await page.route('**/v1/images/pull', (route) =>
      route.fulfill({ json: { state: 'failed', words: 'no such tag' } }),
    );
    await page.reload();
    await button('Pull').click();
    await field('Image').fill('old:2');
    await button('Pull', page.locator('dialog')).click();
    await expectRefusal('no such tag');
    await button('Close').click();
    await button('Remove').waitFor();
    await checkView('images');
    await button('Remove').click();
    await button('Remove', page.locator('dialog')).click();
    await expectRefusal('node2 keeps old:1: a container uses it');
    await page.unrouteAll();
  });

  it("downloads a volume, and removes a removed task's", async () => {
    await api('POST', '/tasks/notes/backup');
    await go('volumes');
    const archive = await (await download(button('Download'))).path();
    expect(execFileSync('tar', ['-xOf', archive, '--wildcards', '*words'], { encoding: 'utf8' })).toBe('one\ntwo\n');
    await button('Verify').click();
    await see('restores correctly');
    await checkView('volumes');
    expect(await button('Remove').count()).toBe(0);
    await api('DELETE', '/tasks/notes?force=true');
    await button('Remove').click();
    await confirm();
    await see('No volumes');
  });

  it('brings a task back from the trash, and deletes one for good', async () => {
    const command = ['sh', '-c', 'trap exit TERM; echo started >>data/log; cat data/log; sleep 600 & wait'];
    // The secret of an earlier test is there.
    for (const { id } of (await api<{ items: { id: string }[] }>('GET', '/trash')).items)
      await api('DELETE', `/trash/${id}`);
    await api('POST', '/tasks', sleeper('diary', { command, volumes: ['data:/data'] }));
    const starts = async () => (await cluster.cli(1, ['logs', 'diary'])).stdout.match(/started/g)?.length;
    await until('it has written', WAIT_MS, async () => (await starts()) === 1);
    await api('DELETE', '/tasks/diary?force=true&volumes=true');
    await go('volumes');
    await button('Restore', card('Trash')).click();
    await see('These tasks start again: diary.');
    await checkView('trash');
    await confirm();
    await card('Trash').waitFor({ state: 'detached' });
    await until('it has found its first line', WAIT_MS, async () => (await starts()) === 2);

    await api('DELETE', '/tasks/diary?force=true&volumes=true');
    await button('Delete', card('Trash')).click();
    await confirm();
    await card('Trash').waitFor({ state: 'detached' });
    expect(await api('GET', '/trash')).toEqual({ items: [] });
  });

  it('submits a job with files, downloads its result and reruns it', async () => {
    const name = `${'long ü '.repeat(20)}.txt`;
    await go('jobs');
    await follow('Submit a job');
    await field('Command').fill('./make.sh > page.html; echo attempt $TASKORG_ATTEMPT');
    await field('Input files').setInputFiles([file('make.sh', `#!/bin/sh\ncat '${name}'`), file(name, MARKUP)]);
    await field('Outputs').fill('*.html');
    await field('Name').fill('render');
    await checkView('job-form');
    await button('Submit').click();
    await card('Details').getByText('./make.sh > page.html').waitFor();
    const result = await download(button('Download'));
    expect([result.suggestedFilename(), readFileSync(await result.path(), 'utf8')]).toEqual(['page.html', MARKUP]);
    await button('Rerun').click();
    await confirm();
    await card('Logs').getByText('attempt 2').waitFor();
    await card('Attempts')
      .getByRole('row', { name: /^2 succeeded/ })
      .waitFor();
    await page.getByRole('combobox', { name: 'Attempt' }).selectOption('1');
    await card('Logs').getByText('attempt 1').waitFor();
    await checkView('job');
  });

  it('submits a pasted array, and pages through one of 10,000', async () => {
    await go('deploy/job');
    await page.getByLabel('From').selectOption('document');
    await field('Job document').fill(
      'name: pair\narray: 1-2\nscript: run.sh\nstdin: in.txt\nenv: {V: 1.10}\noutputs: [out]',
    );
    await button('Submit').click();
    await expectRefusal('The job names run.sh');
    await field('Input files').setInputFiles([
      file('run.sh', '#!/bin/sh\necho $V $(cat) > out'),
      file('in.txt', 'piped'),
    ]);
    await button('Submit').click();
    await see('2 files');
    await checkView('array');
    const archive = await (await download(button('Download all'))).path();
    expect(execFileSync('tar', ['-xOf', archive, '2/out'], { encoding: 'utf8' })).toBe('1.10 piped\n');

    await api('POST', '/jobs', { name: 'sweep', command: 'true', array: '1-10000', node: 'absent' });
    await go('jobs');
    await row('10,000 queued').waitFor();
    await screenshot('jobs');
    await follow('sweep');
    await see('Page 1 of 500');
    await button('Next').click();
    await see(/^sweep\.21$/);
    await screenshot('array-large');
    await field('Index').fill('9999');
    await follow('sweep.9999');
    await card('Details').getByRole('link', { name: 'sweep' }).waitFor();
  });

  it.skipIf(lacks('sandbox'))("shows an executor's slot in use", async () => {
    const body = { source: { name: 'a', text: 'a' }, execute: { command: 'sleep 60', timeout: '1m' } };
    const { id } = await api<{ id: string }>('POST', '/code', body);
    await go('executors');
    await row(id)
      .getByText(/^1 of \d+$/)
      .waitFor();
    await checkView('executors');
    await api('POST', `/code/${id}/cancel`);
  });

  it.skipIf(lacks('soak', 'program:rclone'))(
    'shows the age of the off-site snapshot, and why a backup failed',
    async () => {
      await offsiteOf(cluster, 1).add('vault', { ...directory(targetDir), images: false, verifyEvery: 'off' });
      await go('');
      await see(/^\d+[sm] old$/);
      await follow('Off-site');
      await card('If every machine were lost')
        .getByRole('row', { name: /^shop-db definition .* ago, at vault/ })
        .waitFor();
      await card('Target vault').getByText('Next backup').waitFor();
      rmSync(join(targetDir, 'export.json'));
      await button('Back up now').click();
      await card('Target vault').getByText('Last error').waitFor();
      await checkView('offsite');
      await go('?lose=every+machine');
      await see('off-site target vault is failing');
      await card('What would I lose now?').getByText('at vault').first().waitFor();
      await see(/^\d+ tasks? not covered$/);
      await checkView('overview-offsite');
      await go('tasks/shop-db');
      await card('Details').getByRole('link', { name: 'vault' }).waitFor();
      await screenshot('task-offsite');
    },
  );

  it("shows an off-site target's progress and damage", async () => {
    const at = Date.now();
    const progress = { step: MARKUP, bytes: 2 ** 28, totalBytes: 2 ** 30 };
    const target = {
      ...{ name: 'bucket', url: 's3://backups/home', state: 'damaged', staleAfterMs: 9e6, nextRunAt: at, failures: 0 },
      settings: { schedule: { cron: '0 3 * * *', timezone: 'UTC' } },
      snapshot: { dataAt: at, tasks: 3, sizeBytes: 5e9, sentBytes: 4e7, problems: ['db.0: without its data'] },
      check: { at, readBytes: 2 ** 28, problems: ['a pack is missing'] },
      runs: [{ id: 1, kind: 'backup', nodeName: 'node1', startedAt: at, progress }],
    };
    await page.route('**/v1/offsite', (route) => route.fulfill({ json: { items: [target] } }));
    await go('offsite');
    for (const text of [MARKUP, '25%', 'a pack is missing', 'without its data', 'Back up now'])
      await card('Target bucket').getByText(text).waitFor();
    await checkView('offsite-running');
  });

  it('shows domains only while there are some, with their problems as text', async () => {
    const menu = page.getByRole('navigation', { name: 'Main' }).getByRole('link', { name: 'Domains' });
    let requests = 0;
    page.on('request', (request) => request.url().endsWith('/v1/domains') && requests++);
    await go('domains');
    await see('No task has a domain');
    expect([requests, await menu.count()]).toEqual([0, 0]);

    await api('POST', '/tasks', {
      name: 'site',
      image: 'site',
      domains: ['app.home.arpa:3000/api', '*.app.home.arpa'],
    });
    await menu.waitFor();
    await row('app.home.arpa/api').getByText('no machine runs the proxy').waitFor();
    expect(await row('app.home.arpa/api').getByRole('link').first().getAttribute('href')).toBe(
      'https://app.home.arpa/api',
    );
    expect(await row('*.app.home.arpa').getByRole('link').allTextContents()).toEqual(['site:80']);

    const [wildcard, plain] = (await api<{ items: DomainView[] }>('GET', '/domains')).items;
    const certificate = { source: 'acme', issuer: MARKUP, notBefore: 0, notAfter: Date.UTC(2031, 5, 15) };
    const items = [wildcard, { ...plain, state: 'serving', certificate, problems: [`the CA refused: ${MARKUP}`] }];
    await page.route('**/v1/domains', (route) => route.fulfill({ json: { items } }));
    await follow('site:3000');
    for (const text of ['serving', '2031', `the CA refused: ${MARKUP}`])
      await card('Domains').getByText(text).waitFor();
    await checkView('task-domains');

    await go('tasks/task-org-proxy');
    await see('The cluster runs this task');
    expect(await page.locator('main > .heading :is(button, .button)').allTextContents()).toEqual(['Stop', 'Restart']);
    await api('DELETE', '/tasks/site?force=true');
    await menu.waitFor({ state: 'detached' });
  });

  it('shows a new token once, and revokes it', async () => {
    const create = async (name: string): Promise<string> => {
      await button('New token').click();
      await field('Name').fill(name);
      await confirm();
      return (await card(`The token for ${name}`).locator('pre').textContent()) ?? '';
    };
    await follow('API tokens');
    viewerToken = await create('wall');
    const authorization = `Bearer ${await create('ci')}`;
    const status = async () => (await fetch(new URL('/v1/nodes', page.url()), { headers: { authorization } })).status;
    expect(await status()).toBe(200);
    await checkView('tokens');
    await button('Revoke', page.getByRole('row', { name: /^ci / })).click();
    await confirm();
    await until('the token is refused', WAIT_MS, async () => (await status()) === 401);
  });

  it('offers a viewer no changes, downloads or tokens', async () => {
    // A view that polls could ask once more with the session that has just ended.
    await go('deploy');
    await button('Sign out').click();
    await field('API token').fill(viewerToken);
    await button('Sign in').click();
    await see('wall · viewer');
    const views = {
      tokens: 'needs the role admin',
      secrets: 'unused',
      'stacks/shop/edit': 'needs the role operator',
      images: 'nginx',
      offsite: 'Target bucket',
      'deploy/job': 'needs the role operator',
      'jobs/render': /^page\.html$/,
      'stacks/shop': 'postgres:18',
      'stacks/shop/history': 'History of shop',
    };
    for (const [view, text] of Object.entries(views)) {
      await go(view);
      await see(text);
      expect(
        await page.locator('main :is(button, .button, [href$=edit]):not(.toast *, [href$=history])').allTextContents(),
        view,
      ).toEqual([]);
    }
    expect(await page.getByRole('link', { name: 'API tokens' }).count()).toBe(0);
  });
});
