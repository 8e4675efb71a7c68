import { mkdirSync } from 'node:fs';
import type { Browser, Page } from 'playwright-core';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { launchBrowser, layoutProblems } from '#test/fixtures/browser.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { BOT_TOKEN, startChatMock } from '#test/features/monitoring/alerts/chat-mock.ts';
import { startMailServer } from '#test/fixtures/mail-server.ts';

// Allow-lists, the editor's options and alerts, against two peers without an engine. The tests build on each other.

let cluster: TestCluster;
let browser: Browser;
let page: Page;
const wait = { timeout: WAIT_MS };
const api = <T>(method: string, path: string, body?: object) => cluster.call<T>(1, method, `/v1${path}`, body);
const go = (path: string) => page.goto(new URL(`/#/${path}`, page.url()).href);
const see = (text: string | RegExp) => page.getByText(text).first().waitFor();
const card = (name: string) => page.getByRole('region', { name, exact: true });

async function signIn(role = 'admin'): Promise<void> {
  await page?.close();
  page = await browser.newPage({ reducedMotion: 'reduce' });
  page.setDefaultTimeout(WAIT_MS);
  await page.goto((await api<{ url: string }>('POST', '/sign-in-links', { role })).url);
  await see('Machines alive');
}

const button = (name: string) => page.getByRole('button', { name, exact: true });
const field = (name: string) => page.locator('dialog').getByLabel(name, { exact: true });
const row = (hasText: string) => page.getByRole('row').filter({ hasText });
const submit = () => page.locator('dialog [type=submit]').click();
const confirm = () => submit().then(() => page.locator('dialog').waitFor({ state: 'detached' }));
const needs = () => card('Needs access to the machine');
const allowed = async () => (await cluster.cli(1, ['allow', 'ls', '-q'])).stdout.split('\n').filter(Boolean);
const specOf = async (task: string) => (await api<{ spec: TaskSpec }>('GET', `/tasks/${task}`)).spec;
const deploy = () =>
  button('Deploy')
    .click()
    .then(() => card('Services').waitFor());

async function write(text: string, name = 'compose.yaml'): Promise<void> {
  await page.getByRole('textbox', { name, exact: true }).press('Control+a');
  await page.keyboard.insertText(text);
}

async function allowOn(machine: string): Promise<void> {
  await needs().getByRole('button', { name: 'Allow' }).click();
  await page.locator('dialog').getByLabel(machine).check();
  await confirm();
}

describe.skipIf(lacks('soak', 'program:chromium', 'root'))('advice in the page', { timeout: 180_000 }, () => {
  beforeAll(async () => {
    [browser, cluster] = await Promise.all([launchBrowser(), TestCluster.start(2)]);
    await until('version 11', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 11);
    await signIn();
  }, 120_000);
  afterAll(() => Promise.all([browser?.close(), cluster?.dispose()]), 120_000);

  it('lets only an admin allow what a plan needs, on the chosen machines', async () => {
    for (const role of ['operator', 'admin']) {
      await signIn(role);
      await go('deploy/compose');
      await write('name: monitor\nservices: {agent: {image: agent, pid: host}}');
      await see("Seeing and signalling the machine's processes.");
      if (role === 'admin') break;
      await see('Only an admin can allow this');
      expect(await button('Allow').count()).toBe(0);
      await go('alerts');
      await see('This view needs the role admin');
    }
    expect.soft(await layoutProblems(page, 'allow-plan')).toEqual([]);
    await button('Allow').click();
    await submit();
    await see('Choose at least one machine');
    expect.soft(await layoutProblems(page, 'allow-dialog')).toEqual([]);
    await button('Close').click();
    expect(await allowed()).toEqual([]);
    await allowOn('node2');
    await needs().getByText('node1', { exact: true }).waitFor();
    expect(await allowed()).toEqual(['host-pid']);
    await deploy();
  });

  it('offers the same for task and job documents', async () => {
    await api('POST', '/tasks', { name: 'solo', image: 'solo' });
    await go('tasks/solo/edit');
    await write('{name: solo, image: solo, ipc: host}', 'YAML');
    await button('Preview').click();
    await allowOn('All machines');
    await button('Preview').click();
    await button('Deploy').click();
    await see('solo updated');
    await go('deploy/job');
    await page.getByLabel('From').selectOption('document');
    await page.getByLabel('Job document').fill('{name: once, image: once, privileged: true}');
    await button('Submit').click();
    await needs().getByText('full control of the machine').waitFor();
  });

  it('lists and removes entries', async () => {
    await go('machines');
    await row('host-ipc').getByText('all machines').waitFor();
    for (const entry of ['host-pid', 'host-ipc']) {
      await row(entry).getByRole('button').click();
      await confirm();
    }
    expect(await allowed()).toEqual([]);
  });

  it('deploys with replication, and keeps the choice', async () => {
    const file = (tag: number) =>
      `name: album\nservices: {app: {image: "app:${tag}", volumes: ["./my photos:/photos", "db:/db", /cache]}}\nvolumes: {db: {}}`;
    const choice = page.getByLabel('Replication (');
    await go('deploy/compose');
    await choice.selectOption('sync');
    await write(file(1));
    await deploy();
    expect((await specOf('album-app')).replication).toBeDefined();
    await go('stacks/album/edit');
    expect(await choice.inputValue()).toBe('sync');
    await write(file(2));
    await deploy();
    expect(await api('GET', '/stacks/album/files')).toMatchObject({ revision: 2, replication: 'sync' });
    await go('stacks/album/edit');
    await choice.selectOption('none');
    await row('replication').waitFor();
    await choice.selectOption('default');
    await row('unchanged').waitFor();
    await deploy();
    expect(await api('GET', '/stacks/album/files')).not.toHaveProperty('replication');
  });

  it('names volumes as Docker does, and binds by their path', async () => {
    await go('volumes');
    await expect
      .poll(() => page.locator('[data-label=Name]').allTextContents())
      .toEqual(['./my photos', 'album_db', expect.stringMatching(/^album_app-cache-/)]);
    await row('album_app-cache-').getByText('album/app:/cache').waitFor();
  });

  it('passes --force-recreate and --binds-on', async () => {
    await go('stacks/album/edit');
    await see('Nothing changes');
    await page.getByText('More options').click();
    await page.getByLabel('--force-recreate').check();
    await button('Deploy').waitFor();
    const path = `${cluster.dir}/media`;
    mkdirSync(path);
    await go('deploy/compose');
    await write(`name: films\nservices: {app: {image: app, volumes: ["${path}:/media"]}}`);
    await allowOn('All machines');
    await page.getByText('More options').click();
    await page.getByLabel('--binds-on').selectOption('node2');
    await see('on node2 from now on');
    await deploy();
  });

  it('adds, tests and removes a receiver of each kind, and shows no secret', async () => {
    const [chat, mail] = await Promise.all([startChatMock(), startMailServer()]);
    onTestFinished(async () => void (await Promise.all([chat.close(), mail.close()])));
    const at = (kind: string) => ({ URL: `${chat.origin}/${kind}/hidden-key` });
    const kinds = {
      email: { URL: mail.url, From: 'nas@example.org', To: 'a@example.org\nb@example.org' },
      telegram: { URL: `${chat.origin}/telegram`, 'Bot token': BOT_TOKEN, Chat: '-100' },
      json: { ...at('slack'), 'Signing key': 'hidden-key' },
      ...Object.fromEntries(['ntfy', 'slack', 'discord', 'mattermost', 'ping'].map((kind) => [kind, at(kind)])),
    };
    await go('alerts');
    for (const [kind, fields] of Object.entries(kinds)) {
      await button('Add receiver').click();
      await field('Name').fill(`my-${kind}`);
      await page.locator('dialog select').selectOption(kind);
      for (const [label, value] of Object.entries(fields)) await field(label).fill(value);
      if (kind === 'email') {
        expect.soft(await layoutProblems(page, 'alert-dialog')).toEqual([]);
        await page.getByText('Only some alerts').click();
        await field('machine.lost').check();
      }
      await confirm();
      await row(`my-${kind}`).getByRole('button', { name: 'Test' }).click();
      await see(`my-${kind} accepted the test`);
    }
    await row('my-email').getByText('machine.lost', { exact: true }).waitFor();
    expect(mail.mails).toMatchObject([{ to: ['a@example.org', 'b@example.org'] }]);
    expect(chat.posts.filter(({ shown }) => shown.includes('test alert'))).toHaveLength(6);
    expect(chat.requests.some(({ headers }) => headers['x-task-org-signature'])).toBe(true);
    expect((await page.content()) + JSON.stringify(await api('GET', '/webhooks'))).not.toMatch(
      /hidden-key|bot-token|sealed/,
    );
    chat.rateLimits.push(...Array(20).fill(undefined));
    await row('my-slack').getByRole('button', { name: 'Test' }).click();
    await page.locator('.toast.warn').getByText('429').waitFor();
    expect.soft(await layoutProblems(page, 'alert-failed')).toEqual([]);
    await row('my-email').getByRole('button', { name: 'Remove' }).click();
    await confirm();
    await expect.poll(() => row('my-').count(), wait).toBe(7);
  });
});
