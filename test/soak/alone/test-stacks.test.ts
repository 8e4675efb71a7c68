import { dirname, join } from 'node:path';
import { afterAll, describe, expect, it, onTestFinished } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { ChecksView, TestStackView } from '#features/applications/test-stacks/schemas.ts';
import { launchBrowser, layoutProblems } from '#test/fixtures/browser.ts';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { expectUploads, HOSTS, report, useExampleCluster } from '#test/fixtures/example-cluster.ts';
import { PGDATA } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { startRecorder, tracesOfTestStacks } from '#test/fixtures/test-stacks.ts';
import { Uploader } from '#test/fixtures/uploader.ts';

// Test stacks of the Compose example, which has PostgreSQL, start from its backups while a client uploads to the real one.
// The tests build on each other.

const WAIT = { timeout: 90_000, interval: 250 };
const WEBHOOK_PORT = 9000;

describe.skipIf(lacks(...EXAMPLE_NEEDS))('test stacks of examples/uploads', { timeout: 240_000 }, () => {
  const { lab, cluster, app } = useExampleCluster('tocopy', '10.182.0.0/24');
  let client: Uploader;
  let beforeDeletion: string;
  /** The ids of the test stacks' tasks, and their ports. */
  const marks = new Set<string>();
  afterAll(() => client?.stop());

  const taskOrg = (...args: string[]): Promise<string> => app.taskOrg(1, ...args);
  const get = <T>(path: string): Promise<T> => cluster.fleet.client(1).request<T>('GET', `/v1${path}`);
  const testStacks = async (): Promise<TestStackView[]> => (await get<{ items: TestStackView[] }>('/copies')).items;
  const checks = (): Promise<ChecksView> => get('/stacks/uploads/checks');
  const curl = (...args: string[]): Promise<string> => lab.run(1, ['curl', '-fsS', '--noproxy', '*', ...args]);
  const traces = (): Promise<string[]> => tracesOfTestStacks(lab, HOSTS, [...marks]);

  /** Waits until a test stack has a container, and remembers what it could leave behind. */
  async function runningTestStack(): Promise<TestStackView> {
    const hasContainer = async () => (await traces()).some((line) => line.startsWith('container'));
    await until('a test stack has a container', WAIT.timeout, hasContainer, WAIT.interval);
    const [testStack = expect.unreachable('no test stack is listed')] = await testStacks();
    const tasks = (await app.tasks(1)).filter(({ stack }) => stack === testStack.name);
    for (const mark of [...tasks.map(({ id }) => id), ...testStack.ports.map(({ host }) => `${host}`)]) marks.add(mark);
    return testStack;
  }

  async function expectNothingLeft(): Promise<void> {
    await expect.poll(testStacks, WAIT).toEqual([]);
    await expect.poll(traces, WAIT).toEqual([]);
    for (const path of ['/tasks?all=true', '/stacks', '/volumes', '/backups', '/networks', '/secrets', '/trash'])
      expect(JSON.stringify(await get(path)), path).not.toContain('-copy-');
  }

  it('has a row and a file that were deleted after its backup, and keeps its own writes to itself', async () => {
    await cluster.form();
    await taskOrg('up', '--wait');
    await app.upload(1, 'wedding');
    client = new Uploader(lab, 1);
    await client.more(3);
    await taskOrg('backup', 'now', '--stack', 'uploads');
    beforeDeletion = new Date().toISOString();
    await app.sql(1, "delete from uploads where name = 'wedding'");
    await app.exec(1, 'app', 'busybox', 'rm', '/uploads/wedding');
    await taskOrg('backup', 'now', '--stack', 'uploads');

    const printed = await app.script(1, `task-org try uploads --at ${beforeDeletion}`);
    report(printed);
    const { name, state } = await runningTestStack();
    expect(state).toBe('healthy');
    const [url = expect.unreachable('no address was printed')] = /http:\/\/[\d.]+:\d+/.exec(printed) ?? [];
    expect(await curl(url)).toMatch(/^wedding [0-9a-f]{64}$/m);
    const inTestStack = (...args: string[]): Promise<string> => taskOrg('compose', '-p', name, ...args);
    const query = "select name from uploads where name = 'wedding'";
    expect(await inTestStack('exec', 'db', 'psql', '-XAtq', '-h', '127.0.0.1', '-c', query)).toBe('wedding\n');
    const rescued = join(lab.homeInside, 'rescued');
    await inTestStack('cp', 'app:/uploads/wedding', rescued);
    expect(await lab.run(1, ['cat', rescued])).toBe('content of wedding');

    await curl('-d', 'a draft', `${url}/draft`);
    expect(await curl(`${url}/draft`)).toBe('a draft');
    expect(await app.exec(1, 'app', 'busybox', 'ls', '/uploads')).not.toMatch(/draft|wedding/);
    await client.more(3);
    await expectUploads(app, client);

    await taskOrg('try', '--rm', name);
    await expectNothingLeft();
  });

  it('passes a check', async () => {
    await Promise.all([taskOrg('try', 'uploads', '--check').then(report), runningTestStack()]);
    expect(await checks()).toMatchObject({ items: [{ outcome: 'passed' }], passed: { isScheduled: false } });
    await expectNothingLeft();
  });

  it('leaves nothing after Ctrl-C of a check', async () => {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const args = ['--data-dir', `${lab.homeInside}/task-org`, 'try', 'uploads', '--check'];
    const command = await lab.spawn(1, 'check', [...program, ...args]);
    await runningTestStack();
    command.kill('SIGINT');
    expect((await command.exited).code).not.toBe(0);
    await expectNothingLeft();
    const { pending, items } = await checks();
    expect(pending).toBeUndefined();
    expect(items.filter(({ outcome }) => outcome !== 'not-tried')).toHaveLength(1);
  });

  it('fails a scheduled check of a backup from which PostgreSQL cannot start, and says so', async () => {
    const alerts = await startRecorder(lab, 3, `http:${WEBHOOK_PORT}`);
    await taskOrg('webhook', 'add', 'recorder', `http://${lab.address(3)}:${WEBHOOK_PORT}/alerts`);
    // The running server does not read this file again.
    await app.exec(1, 'db', 'sh', '-c', `echo 'no_such_setting = 1' >>${PGDATA}/postgresql.conf; sync`);
    await taskOrg('backup', 'now', '--stack', 'uploads');
    const at = new Date(Date.now() + 5000);
    const hourly = `${at.getUTCSeconds()} ${at.getUTCMinutes()} * * * *`;
    await taskOrg('try', 'uploads', '--check', '--schedule', hourly, '--wait-timeout', '10s');

    await expect.poll(async () => (await checks()).items[0]?.isScheduled, WAIT).toBe(true);
    expect((await checks()).items[0]).toMatchObject({ outcome: 'failed', service: 'db' });
    expect(await taskOrg('try', 'uploads', '--logs')).toContain('no_such_setting');
    const { problems } = JSON.parse(await app.status(1, '--format', 'json'));
    expect(problems).toContainEqual(expect.objectContaining({ kind: 'check', name: 'uploads' }));
    await expect.poll(alerts, WAIT).toMatch(/^POST \/alerts .*"type":"check.failed".*"subject":"uploads"/m);
    expect(alerts()).not.toMatch(/"subject":"[^"]*-copy-/);
    await expectNothingLeft();
  });

  it.skipIf(lacks('program:chromium'))('the page shows the failure, and runs a test stack', async () => {
    const browser = await launchBrowser({ lab, host: 1, address: lab.address(1) });
    onTestFinished(() => browser.close());
    const page = await browser.newPage({ reducedMotion: 'reduce' });
    page.setDefaultTimeout(WAIT.timeout);
    const button = (name: string) => page.getByRole('button', { name, exact: true });
    const card = page.getByRole('region', { name: 'Test stacks and checks' });
    await page.goto((await taskOrg('ui', '--print')).trim());
    await page.getByRole('link', { name: 'Check of uploads' }).click();
    await card.getByRole('alert').getByText('It did not start from its backups').waitFor();
    await card.getByText('Output of the test stack').click();
    await card.locator('pre').getByText('no_such_setting').waitFor();

    await button('Schedule').click();
    await page.getByLabel('Minimum age').fill('3d');
    await page.getByLabel('--try').check();
    await page.locator('dialog [type=submit]').click();
    await page.getByText('An image must be 3d old. It first runs on a test stack.').waitFor();

    await button('Start a test stack').click();
    await page.getByLabel('Data from').fill(beforeDeletion);
    await page.locator('dialog [type=submit]').click();
    const row = card.getByRole('row', { name: /-copy-.*healthy/ });
    const [tab] = await Promise.all([
      page.context().waitForEvent('page', WAIT),
      row.getByRole('button', { name: 'Open nginx:80' }).click(),
    ]);
    await tab.getByText('wedding').waitFor();
    await tab.close();
    expect(await layoutProblems(page, 'test-stacks')).toEqual([]);

    await row.getByRole('link', { name: '-copy-' }).click();
    await page.getByText('This is a test stack of uploads').waitFor();
    await page.getByRole('link', { name: /-copy-\w+-db$/ }).click();
    await page.getByRole('link', { name: 'Terminal' }).waitFor();
    const offers = page.locator('main').locator('a, button');
    expect(await offers.filter({ hasText: /Edit|Update|Revisions|Back ?up|Restore|Move|Check now/ }).count()).toBe(0);
    expect(await layoutProblems(page, 'test-stack')).toEqual([]);
    await button('End test stack').click();
    await page.locator('dialog [type=submit]').click();
    await button('Check now').waitFor();
    await expectNothingLeft();
  });

  it('has kept every acknowledged upload in the real stack, which never restarted', async () => {
    await client.more(3);
    await client.stop();
    await expectUploads(app, client);
    expect((await app.tasks(1)).flatMap(({ slots }) => slots.filter(({ restarts }) => restarts > 0))).toEqual([]);
  });
});
