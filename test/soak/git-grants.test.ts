import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { GitView } from '#features/applications/git/schemas.ts';
import { launchBrowser, layoutProblems } from '#test/fixtures/browser.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { GIT_NEEDS, GitServer, serve } from '#test/fixtures/git-server.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// One peer without an engine. The stack is stopped, so a commit that is not held waits for it. The tests run in order.

const WAIT = { timeout: WAIT_MS };
const plex = (version: number, capabilities = 'NET_ADMIN') => ({
  'stacks/plex.yml': `services: {app: {image: 'app:1', command: ['${version}'], cap_add: [${capabilities}], oom_score_adj: -500, environment: [GREETING], labels: {task-org.external-data: 'true'}}}`,
});
const ACCESS = ['cap_add: NET_ADMIN', 'labels: task-org.external-data=true', 'oom_score_adj: -500'];

describe.skipIf(lacks(...GIT_NEEDS))('a stack with more access than a push', () => {
  let cluster: TestCluster;
  let server: GitServer;
  let web: ReturnType<GitServer['https']>;
  let stopServer: (() => Promise<void>) | undefined;
  const git = (...args: string[]) => cluster.cli(1, ['git', ...args]);
  const link = async () => (await cluster.call<GitView>(1, 'GET', '/v1/git')).items[0];
  async function push(...args: Parameters<typeof plex>) {
    server.push('Change', plex(...args));
    await git('sync');
    return await link();
  }

  beforeAll(async () => {
    server = new GitServer();
    server.push('First', plex(1));
    web = server.https('127.0.0.1', await freePort());
    stopServer = await serve(web.command);
    cluster = await TestCluster.start(1, 0, { no_proxy: '127.0.0.1' });
    await until('version 14', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 14);
    const file = join(server.work, 'stacks/plex.yml');
    const created = await cluster.cli(1, ['compose', '-p', 'plex', '-f', file, 'up', '--no-start']);
    expect(created, created.stderr).toMatchObject({ code: 0 });
  });
  afterAll(async () => {
    await cluster?.dispose();
    await stopServer?.();
    server?.remove();
  });

  it('is linked once --path finds it, and gets no grant unless one is asked for', async () => {
    const add = (path: string) => git('add', 'home', web.url, ...web.flags, '--interval', '1h', '--path', path);
    expect(await add('stacks/*')).toMatchObject({ code: 1, stderr: expect.stringContaining("--path 'stacks/*.yml'") });
    const added = await add('stacks/*.yml');
    expect(added).toMatchObject({ code: 0, stderr: expect.stringContaining('git grant') });
    expect(added.stderr).toContain('instead of going back: plex');
    expect(await link()).toMatchObject({ stack: 'plex', state: 'deployed' });
    expect(await push(2)).toMatchObject({ state: 'held', detail: expect.stringContaining(ACCESS[0] ?? '') });
    expect(await git('grant')).toMatchObject({ code: 1, stderr: expect.stringContaining('--yes') });
    expect((await link())?.grant).toBeUndefined();
  });

  it("follows the repository's variables, whose values no listing shows", async () => {
    await push(1);
    expect((await git('set', 'home', '--env', 'UNUSED=1')).stdout).toContain('deployed');
    expect((await git('set', 'home', '--env', 'GREETING=hunter2')).stdout).toContain('held');
    const shown = (await git('show', 'plex')).stdout + (await git('ls', '--repositories')).stdout;
    expect(shown).toMatch(/adds GREETING.*GREETING UNUSED/s);
    expect(shown).not.toContain('hunter2');
  });

  it('is granted only its present access, and is then held only for more', async () => {
    const more = cluster.call(1, 'PUT', '/v1/git/stacks/plex/grant', { access: [...ACCESS, 'privileged: true'] });
    await expect(more).rejects.toThrow('not the present access');
    expect((await git('sync', '--grant')).stderr).toContain('inherits');
    expect(await link()).toMatchObject({ state: 'waiting', grant: { access: ACCESS } });
    expect((await git('ls', '--grants')).stdout).toContain(ACCESS.join(', '));
    expect((await push(3, 'NET_ADMIN, SYS_NICE'))?.detail).toContain('than a push has: cap_add: SYS_NICE (');
    expect((await push(4))?.state).toBe('waiting');
    await expect
      .poll(async () => (await cluster.cli(1, ['audit'])).stdout, WAIT)
      .toContain('/v1/git/stacks/plex/grant');
  });

  it('is held again once the grant is revoked', async () => {
    expect([(await git('revoke', 'plex')).code, (await git('revoke', 'plex')).code]).toEqual([0, 1]);
    await expect.poll(async () => (await link())?.state, WAIT).toBe('held');
  });

  it.skipIf(lacks('program:chromium'))('is granted and listed in the page', async () => {
    const browser = await launchBrowser();
    onTestFinished(() => browser.close());
    const page = await browser.newPage({ reducedMotion: 'reduce' });
    await page.goto((await cluster.call<{ url: string }>(1, 'POST', '/v1/sign-in-links', { role: 'operator' })).url);
    await page.getByText('Machines alive').first().waitFor();
    await page.goto(new URL('/#/stacks/plex', page.url()).href);
    await page.getByRole('button', { name: 'Grant access' }).click();
    await page.locator('dialog').getByText('oom_score_adj').waitFor();
    await page.locator('dialog [type=submit]').click();
    await page.getByRole('button', { name: 'Revoke grant' }).waitFor();
    expect(await layoutProblems(page, 'git-stack')).toEqual([]);
    await page.goto(new URL('/#/stacks', page.url()).href);
    await page.getByRole('region', { name: 'Repository home' }).getByText(ACCESS.join(', ')).waitFor();
    expect(await layoutProblems(page, 'git-repository')).toEqual([]);
  });
});
