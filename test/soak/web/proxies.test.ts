import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { createServer, request, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import type { Browser, Page } from 'playwright-core';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { until } from '#chaos/scenario/until.ts';
import { scratch, selfSigned } from '#test/features/network/https-domains/certificate-fixtures.ts';
import { appCode } from '#test/fixtures/authenticator.ts';
import { launchBrowser, layoutProblems } from '#test/fixtures/browser.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { scanElement } from '#test/fixtures/qr-code.ts';

// The page of one peer through reverse proxies, and signing in there. The tests build on each other.

const PASSWORD = 'swordfish and chips';
const proxies: Server[] = [];
let cluster: TestCluster;
let browser: Browser;
let page: Page;

const see = (text: string | RegExp) => page.getByText(text).first().waitFor();
const button = (name: string) => page.getByRole('button', { name, exact: true }).last();
const api = (method: string, path: string, body?: object) => cluster.call(1, method, `/v1${path}`, body);

/** Serves the peer below `prefix`, and nothing elsewhere. */
async function startProxy(prefix: string, { replacesHost = false } = {}): Promise<string> {
  const port = Number(readFileSync(join(cluster.dataDir(1), 'api.port'), 'utf8'));
  const proxy = createServer((incoming, outgoing) => {
    const { url = '', method } = incoming;
    if (!url.startsWith(prefix)) return void outgoing.writeHead(404).end();
    const headers = { ...incoming.headers, ...(replacesHost && { host: `127.0.0.1:${port}` }) };
    const forwarded = request({ host: '127.0.0.1', port, path: url.slice(prefix.length) || '/', method, headers });
    forwarded.on('response', (answer) => {
      answer.on('error', () => outgoing.destroy()).pipe(outgoing.writeHead(answer.statusCode ?? 502, answer.headers));
    });
    incoming.pipe(forwarded.on('error', () => outgoing.destroy()));
  });
  proxies.push(proxy);
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  return `http://127.0.0.1:${(proxy.address() as AddressInfo).port}${prefix}`;
}

/** A real nginx that ends TLS, with the manual's configuration. */
async function startNginx(): Promise<string> {
  const [dir, port] = [scratch(), await freePort()];
  const peerPort = readFileSync(join(cluster.dataDir(1), 'api.port'), 'utf8').trim();
  const location = /```nginx\n(.*?)```/s.exec(readFileSync('docs/web.md', 'utf8'))?.[1]?.replace('7480', peerPort);
  selfSigned('DNS:page.test', undefined, dir);
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((name) => `${name}_temp_path ${name};`);
  writeFileSync(
    join(dir, 'nginx.conf'),
    `daemon off; master_process off; pid pid; events {}
    http { access_log off; ${temporary.join(' ')}
      server { listen 127.0.0.1:${port} ssl; ssl_certificate chain; ssl_certificate_key key; ${location} } }`,
  );
  const args = ['-p', dir, '-c', 'nginx.conf', '-e', 'stderr'];
  const nginx = spawn(requireTool('nginx', 'nginx-light'), args, { stdio: 'inherit' });
  const ended = once(nginx, 'exit');
  onTestFinished(async () => void (await Promise.all([ended, nginx.kill()])));
  await until('nginx listens', WAIT_MS, () => fetch(`http://127.0.0.1:${port}`).then(Boolean, () => false));
  return `https://page.test:${port}/cluster/`;
}

describe.skipIf(lacks('soak', 'program:chromium', 'root'))('the page behind a reverse proxy', () => {
  beforeAll(async () => {
    [browser, cluster] = await Promise.all([
      launchBrowser(),
      TestCluster.start(1, 0, { TASKORG_API_HOSTS: 'page.test' }),
    ]);
    await until('version 13', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 13);
    await api('POST', '/users', { name: 'owner', role: 'admin', password: PASSWORD });
    page = await browser.newPage({ reducedMotion: 'reduce' });
    page.setDefaultTimeout(WAIT_MS);
  });
  afterAll(async () => {
    for (const proxy of proxies) proxy.close().closeAllConnections();
    await Promise.all([browser?.close(), cluster?.dispose()]);
  });

  it('says what is wrong if the Host header is replaced, or a path lacks its slash', async () => {
    await page.goto(await startProxy('', { replacesHost: true }));
    await see('must pass on the Host header');
    await page.goto(await startProxy('/cluster'));
    await see('must end in a slash');
  });

  it('works below a path, also in a view that loads later', async () => {
    await page.goto(`${await startProxy('/cluster')}/`);
    await page.getByLabel('User name').fill('owner');
    await page.getByLabel('Password').fill(PASSWORD);
    await button('Sign in').click();
    await see('owner was added: user has the role admin');
    expect(await page.getByText('reverse proxy').count()).toBe(0);
    await page.getByRole('link', { name: 'Users and devices' }).click();
    await see('This device');
  });

  it.skipIf(lacks('program:nginx', 'program:openssl'))("signs a phone in behind the manual's nginx", async () => {
    const url = await startNginx();
    const [desktop, phone] = [
      await browser.newPage({ ignoreHTTPSErrors: true }),
      await browser.newPage({ ignoreHTTPSErrors: true }),
    ];
    onTestFinished(async () => void (await Promise.all([desktop.close(), phone.close()])));
    await desktop.goto(`${url}#/users`);
    await desktop.getByLabel('User name').fill('owner');
    await desktop.getByLabel('Password').fill(PASSWORD);
    await desktop.getByLabel('Password').press('Enter');
    await desktop.getByRole('button', { name: 'Sign in a phone' }).click();
    await expect.poll(() => desktop.locator('.toast').textContent()).toContain('Code created');
    const link = await scanElement(desktop.getByLabel('QR code'));
    expect(link).toContain(`${url}#code=`);
    await phone.goto(link);
    await phone.getByText('owner · admin').waitFor();
  });

  it('downloads below a path', async () => {
    await api('POST', '/tasks', sleeper('notes', { volumes: ['notes:/data'] }));
    await cluster.untilRunning(1, 'notes');
    await cluster.cli(1, ['backup', 'now', 'notes']);
    await page.getByRole('link', { name: 'Volumes' }).click();
    const [saved] = await Promise.all([page.waitForEvent('download'), button('Download').click()]);
    expect([new URL(saved.url()).pathname, await saved.failure()]).toEqual(['/cluster/v1/volumes/notes.0/files', null]);
    await page.route(/notes.0\/files/, (route) => route.fulfill({ status: 504, body: 'Gateway Time-out' }));
    await button('Download').click();
    await see('A proxy stopped waiting');
    await page.goBack();
  });

  it('sets a password only if it is typed twice', async () => {
    await button('Change my password').click();
    await page.getByLabel('Current password').fill(PASSWORD);
    await page.getByLabel('New password').fill('another password');
    await page.getByLabel('Repeat it').fill('another passwort');
    await button('Change my password').click();
    await see('The two new passwords differ');
    await page.getByLabel('Repeat it').fill('another password');
    await button('Change my password').click();
    await see('Password changed');
  });

  it('turns on a second factor, and asks for it at the next sign-in', async () => {
    await button('Turn on').click();
    const secret = String(await page.locator('dialog code').textContent()).replaceAll(' ', '');
    expect(await layoutProblems(page, 'second-factor')).toEqual([]);
    await page.getByLabel('Code', { exact: true }).fill(appCode(secret));
    await page.getByLabel('Current password').fill('another password');
    await button('Turn on').click();
    await see('10 unused recovery codes');
    const [recoveryCode = ''] = String(await page.locator('main pre').textContent()).split('\n');
    expect(await layoutProblems(page, 'recovery-codes')).toEqual([]);
    await page.locator('.account').getByText('Sign out').click();
    await page.getByLabel('User name').fill('owner');
    await page.getByLabel('Password').fill('another password');
    await button('Sign in').click();
    await page.getByLabel('Code').fill(recoveryCode);
    await button('Sign in').click();
    await see('9 unused recovery codes');
  });

  it('gives the reason for a forced sign-out', async () => {
    await api('POST', '/users/owner', { role: 'viewer' });
    await see(/Sign in again: .*role was changed/);
  });
});
