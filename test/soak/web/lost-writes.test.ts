import type { Browser, Page } from 'playwright-core';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TaskOrgClient } from '#entry/index.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { launchBrowser, layoutProblems } from '#test/fixtures/browser.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Undo points and lost writes, as an owner sees them in the page.

const POLL = { timeout: WAIT_MS };

describe.skipIf(lacks('soak', 'program:chromium'))('the page', () => {
  const cluster = new TestCluster();
  const client = new TaskOrgClient({ dataDir: cluster.dataDir(1) });
  let browser: Browser;

  async function ok(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await cluster.cli(1, args);
    expect(code, stderr).toBe(0);
    return stdout.trim();
  }
  async function backupsOf(task: string): Promise<BackupView[]> {
    const lines = (await ok('backup', 'ls', task, '--format', 'json')).split('\n');
    return lines.map((line) => JSON.parse(line));
  }
  async function inTask(task: string, script: string): Promise<string> {
    await cluster.untilRunning(1, task);
    const { exitCode, stdout } = await client.tasks.exec(task, ['sh', '-ec', `cd data; ${script}`]);
    expect(exitCode, script).toBe(0);
    return stdout.toString().trim();
  }
  /** Only the backups that a test asks for are taken after the first. */
  async function deploy(name: string, more: object = {}): Promise<void> {
    await client.tasks.submit(sleeper(name, { volumes: ['data:/data'], backup: { every: '1h' }, ...more }));
    await cluster.untilRunning(1, name);
  }
  const backUp = (task: string) => cluster.call(1, 'POST', `/v1/tasks/${task}/backup`);
  async function open(node: number): Promise<Page> {
    const page = await browser.newPage();
    page.setDefaultTimeout(WAIT_MS);
    await page.goto((await cluster.cli(node, ['ui', '--print'])).stdout.trim());
    return page;
  }
  const card = (page: Page, name: string) =>
    page.locator('section', { has: page.getByRole('heading', { name, exact: true }) });

  beforeAll(async () => {
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    await until('records version 15', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 15);
    browser = await launchBrowser();
  });
  afterAll(async () => {
    await browser?.close();
    await cluster.dispose();
  });

  test('has the history as before after a restore, its undo, and the discard of the undo point', async () => {
    await deploy('album', { constraints: ['node.name==node1'] });
    await inTask('album', 'for i in $(seq 40); do echo $i >$i.jpg; done');
    await backUp('album');
    await inTask('album', 'rm *.jpg; echo later >note');
    await backUp('album');
    const history = async () =>
      (await backupsOf('album')).map(({ id, kind, at, held, pinned }) => ({ id, kind, at, held, pinned }));
    const before = await history();
    expect(before.findIndex(({ held }) => held)).toBe(1);

    const page = await open(1);
    const toBackups = () => page.goto(new URL('#/tasks/album/backups', page.url()).href);
    async function act(row: string | RegExp, button: string, done: string): Promise<void> {
      await page.getByRole('row').filter({ hasText: row }).getByRole('button', { name: button }).click();
      await page.getByRole('dialog').getByRole('button', { name: button }).click();
      await page.getByText(done).waitFor();
    }
    await toBackups();
    await act('held', 'Restore', 'Backup restored');
    expect(await inTask('album', 'ls | wc -l')).toBe('40');
    await page.getByRole('link', { name: 'Overview' }).click();
    await page.getByText('No problem found.').waitFor();
    expect(await ok('status')).toContain('No problem found');
    expect((await cluster.cli(1, ['ps'])).stderr).toBe('');

    await toBackups();
    await act('undo point', 'Use this data', 'Data restored');
    expect(await inTask('album', 'ls')).toBe('note');
    await page
      .getByRole('row')
      .filter({ hasText: 'undo point' })
      .getByText(/, 4\d files/)
      .waitFor();
    await act('undo point', 'Discard', 'Undo point discarded');
    expect(await history()).toEqual(before);
    await ok('rm', '--force', '--volumes', 'album');
  });

  test('says which task lost what in a failover, until the owner has seen it', async () => {
    const tasks = ['orders', 'mail', 'wiki'];
    for (const node of ['node1', 'node2']) await ok('node', 'drain', node);
    for (const task of tasks) await deploy(task, { onPartition: 'keep' });
    for (const node of ['node1', 'node2']) await ok('node', 'undrain', node);
    for (const task of tasks) {
      await inTask(task, 'head -c 3000000 /dev/urandom >old');
      await backUp(task);
      await cluster.untilTask(1, task, ({ data }) => data?.copies === 2, 'backed up on both other machines');
      await inTask(task, 'head -c 2048 /dev/urandom >new');
    }
    const page = await open(1);
    const problemOf = (within: Page, task: string) =>
      card(within, 'Problems')
        .getByRole('listitem')
        .filter({ hasText: `Lost writes of ${task}` });
    await cluster.kill(3);
    for (const task of tasks)
      await problemOf(page, task)
        .getByText(/a failover from node3 lost/)
        .waitFor();
    const outcome = card(page, 'Failover of node3').getByText('3 of 3 replicas back, but 3 tasks lost writes');
    expect(await outcome.getAttribute('class')).toContain('warn');

    await cluster.restart(3);
    const returned = await open(3);
    for (const task of tasks) {
      await card(returned, 'Failover of node3')
        .getByText(new RegExp(`${task} continued on node[12], and lost`))
        .waitFor();
      await problemOf(returned, task).getByText('writes on node3 were left behind (2 KiB in 1 file)').waitFor();
    }
    expect(await layoutProblems(returned, 'lost-writes')).toEqual([]);
    const status = await cluster.cli(1, ['status']);
    expect(status.code).toBe(1);
    for (const task of tasks) expect(status.stdout).toMatch(new RegExp(`lost writes of ${task}: .*2 KiB in 1 file`));
    expect((await cluster.cli(1, ['ps'])).stderr.match(/2 KiB in 1 file/g)).toHaveLength(3);

    await problemOf(page, 'orders').getByRole('button', { name: 'Mark as seen' }).click();
    await problemOf(page, 'orders').waitFor({ state: 'detached' });
    await problemOf(page, 'mail').getByRole('link', { name: 'Show the files' }).click();
    await page.getByRole('link', { name: 'new' }).first().waitFor();
    await ok('volume', 'branches', '--seen');
    await expect.poll(async () => (await cluster.cli(1, ['status'])).stdout, POLL).not.toContain('lost writes');
    expect((await ok('volume', 'branches', '-q')).split('\n')).toHaveLength(3);
  });
});
