import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import type { Browser, Page } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { accessibilityProblems, launchBrowser } from '#test/fixtures/browser.ts';
import { CADDY_IMAGE } from '#test/fixtures/caddy-image.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { type ImageRecipes, install, loadImages } from '#test/fixtures/example-images.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { scanElement, scanTerminal } from '#test/fixtures/qr-code.ts';
import { readFileSync } from 'node:fs';

// Chromium at a phone's size, on a host outside the cluster. The tests build on each other.

const OUTSIDE = 4;
const WAIT = { timeout: 90_000, interval: 200 };
const LAN = '10.149.0';
const [FLOATING, DOMAIN] = [`${LAN}.50`, 'cluster.home.arpa'];
const [AT_ADDRESS, AT_DOMAIN] = [`https://${FLOATING}:7444`, `https://${DOMAIN}`];
const PASSWORD = 'crème brûlée for two';
const PHONE = { width: 390, height: 844 };
const BUSYBOX = 'busybox:1.36-musl';
const ALBUM = `
services:
  web: {image: '${BUSYBOX}', init: true, command: busybox httpd -f -h /www, ports: ['8080:80'], volumes: ['photos:/www:ro']}
  upload: {image: '${BUSYBOX}', init: true, command: sleep 9999, volumes: ['photos:/uploads', './thumbs:/uploads/thumbs']}
volumes: {photos: {}}
`;
const IMAGES: ImageRecipes = {
  ...CADDY_IMAGE,
  [BUSYBOX]: (root) => {
    install(root, []);
    return [];
  },
};

describe.skipIf(lacks('soak', 'lab', 'caddy', 'program:chromium'))('a phone', { timeout: 240_000 }, () => {
  const prefix = 'tophone';
  const lab = createHostLab({ hosts: 4, dir: join(tmpdir(), prefix), prefix, subnet: `${LAN}.0/24`, docker: true });
  const cluster = new OurCluster(lab, HOSTS);
  let browser: Browser;

  const alive = (): number[] => HOSTS.filter((host) => lab.isUp(host));
  async function run(line: string, input = '', host = alive()[0] ?? 1) {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const command = [...program, '--data-dir', `${lab.homeInside}/task-org`, ...line.split(' ')];
    const { code, stdout, stderr } = await lab.exec(host, command, { input, timeoutMs: 200_000 });
    if (code !== 0) throw new Error(`${line}: ${stdout}${stderr}`);
    return { stdout, stderr };
  }
  const taskOrg = async (...args: Parameters<typeof run>) => (await run(...args)).stdout;
  const notes = async (line: string) => (await run(line)).stderr;
  async function holder(): Promise<number> {
    const addresses = await Promise.all(alive().map((host) => lab.run(host, ['ip', 'address'])));
    return alive().find((_, i) => addresses[i]?.includes(`${FLOATING}/`)) ?? 0;
  }
  /** Verifies the certificate with the cluster's CA. */
  async function curl(...args: string[]): Promise<string> {
    const options = [
      '--noproxy',
      '*',
      '--cacert',
      `${lab.homeInside}/ca.pem`,
      '--resolve',
      `${DOMAIN}:443:${FLOATING}`,
    ];
    return (await lab.exec(OUTSIDE, ['curl', '-fs', '-m', '10', ...options, ...args])).stdout;
  }
  const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true }).last();

  /** A new phone, whose owner accepts the one certificate that the browser warns of. */
  async function openPhone(url: string): Promise<Page> {
    const page = await browser.newPage({ viewport: PHONE, isMobile: true, hasTouch: true, reducedMotion: 'reduce' });
    onTestFinished(() => page.close());
    page.setDefaultTimeout(60_000);
    await expect(page.goto(url)).rejects.toThrow('ERR_CERT_AUTHORITY_INVALID');
    await page.locator('#details-button').click();
    await page.locator('#proceed-link').click();
    return page;
  }
  async function signIn(page: Page, name = 'Owner ', password = PASSWORD): Promise<void> {
    await page.getByLabel('User name').fill(name);
    await page.getByLabel('Password').fill(password);
    await page.getByLabel('Stay signed in for 30 days').check();
    await button(page, 'Sign in').click();
    await button(page, 'Menu').waitFor();
  }
  async function go(page: Page, name: string): Promise<void> {
    await button(page, 'Menu').click();
    await page.getByRole('link', { name, exact: true }).first().click();
  }
  async function checkView(page: Page, name: string): Promise<void> {
    for (const size of [{ width: 1360, height: 800 }, PHONE]) {
      await page.setViewportSize(size);
      const { SCREENSHOTS } = process.env;
      if (SCREENSHOTS) await page.screenshot({ path: join(SCREENSHOTS, `${name}-${size.width}.png`), fullPage: true });
      expect(await page.evaluate('document.documentElement.scrollWidth')).toBeLessThanOrEqual(size.width);
    }
    expect(await accessibilityProblems(page)).toEqual([]);
  }
  /** Cuts the power of the machine that serves the page until the test ends, and waits until the page follows another. */
  async function cutPower(page: Page, before?: (victim: number) => Promise<unknown>): Promise<void> {
    const victim = await holder();
    const account = () => page.locator('.account small').textContent();
    await expect.poll(account, WAIT).toContain(`on ${nodeName(victim)}`);
    await before?.(victim);
    cluster.fleet.setReachable([victim], false);
    const cutAt = await lab.kill(victim);
    onTestFinished(async () => {
      await lab.start(victim);
      await cluster.fleet.restart(victim);
    }, 120_000);
    await expect.poll(account, WAIT).not.toContain(nodeName(victim));
    report(`${page.url()} went on ${Date.now() - cutAt} ms after the power cut`);
  }

  beforeAll(async () => {
    await lab.up();
    await loadImages(lab, HOSTS, IMAGES);
    await cluster.form();
    browser = await launchBrowser({ lab, host: OUTSIDE, address: FLOATING });
    await vi.waitFor(() => taskOrg('user add owner --role admin --password-stdin', PASSWORD), WAIT);
    await vi.waitFor(() => taskOrg(`address set ${FLOATING}`), WAIT);
    await lab.run(OUTSIDE, ['tee', `${lab.homeInside}/ca.pem`], { input: await taskOrg('ca') });
  }, 300_000);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    for (const line of ['domain ls', 'ps -a --no-trunc', 'node ls']) report(await taskOrg(line).catch(String));
  });
  afterAll(async () => {
    await browser?.close();
    cluster.close();
    await lab.down();
  });

  it.each([
    ['address', AT_ADDRESS, 'family'],
    [DOMAIN, AT_DOMAIN, 'guest'],
  ])('stays signed in at %s through a power cut', async (where, url, newUser) => {
    expect(await taskOrg(`ui --publish ${where}`)).toBe(`${url}\n`);
    await expect.poll(() => curl(url), WAIT).toContain('<html');
    if (where === DOMAIN) await expect.poll(() => taskOrg('domain ls'), WAIT).toMatch(/serving +3/);
    const page = await openPhone(url);
    await page.getByLabel('User name').waitFor();
    await checkView(page, 'sign-in');
    await signIn(page);
    await cutPower(page);
    await go(page, 'Users and devices');
    await button(page, 'Add user').click();
    await page.getByLabel('User name').fill(newUser);
    for (const label of ['New password', 'Repeat it']) await page.getByLabel(label).fill(PASSWORD);
    await button(page, 'Add user').click();
    await page.getByText('User added').waitFor();
    await page.reload();
    await page.getByText(newUser, { exact: true }).waitFor();
    expect(await taskOrg('audit')).toMatch(new RegExp(`owner +${lab.address(OUTSIDE)} +POST /v1/users ${newUser}`));
  });

  it("signs in once with a QR code from another machine's terminal", async () => {
    const serving = await holder();
    const url = scanTerminal(
      await taskOrg(
        'ui --qr --user guest',
        '',
        HOSTS.find((host) => host !== serving),
      ),
    );
    const page = await openPhone(url);
    await page.getByText('guest · viewer').waitFor({ state: 'attached' });
    await (await openPhone(url)).getByText('used already').waitFor();
    const admin = await openPhone(`${AT_DOMAIN}/#/users`);
    await signIn(admin);
    await admin.getByRole('row', { name: 'guest' }).getByRole('button', { name: 'Change role' }).click();
    await admin.getByLabel('Role', { exact: true }).selectOption('operator');
    await admin.getByRole('dialog').getByRole('button', { name: 'Change role' }).click();
    await page.getByLabel('User name').waitFor();
    await checkView(admin, 'users');
  });

  it('lets a viewer sign in a second phone, sign it out, and change the password', async () => {
    const page = await openPhone(`${AT_DOMAIN}/#/users`);
    await signIn(page, 'family');
    await button(page, 'Sign in a phone').click();
    const second = await openPhone(await scanElement(page.getByLabel('QR code')));
    await second.getByText('family · viewer').waitFor({ state: 'attached' });
    await checkView(page, 'qr-code');
    await button(page, 'Sign out').click();
    await second.getByLabel('User name').waitFor();
    await button(page, 'Change my password').click();
    await page.getByLabel('Current password').fill(PASSWORD);
    for (const label of ['New password', 'Repeat it']) await page.getByLabel(label).fill(' with spaces around ');
    await button(page, 'Change my password').click();
    await page.getByText('Password changed').waitFor();
    await signIn(second, 'family', ' with spaces around ');
  });

  it("puts back a deleted photo's earlier version, which the application serves through a power cut", async () => {
    const project = `${lab.homeInside}/album`;
    await lab.run(1, ['sh', '-c', `mkdir -p ${project}/thumbs && cat >${project}/compose.yaml`], { input: ALBUM });
    await taskOrg(`up -d -f ${project}/compose.yaml --replication sync`);
    const inAlbum = (script: string) => taskOrg('exec -i album-upload sh -e', script);
    const [original = '', edited = ''] = ['original', 'edited'].map((name) =>
      Buffer.concat([readFileSync('docs/overview.png'), Buffer.from(name)]).toString('base64'),
    );
    const served = async (name: string): Promise<string> =>
      (await lab.exec(OUTSIDE, ['sh', '-c', `curl --noproxy '*' -fsm 5 ${FLOATING}:8080/${name} | base64 -w0`])).stdout;
    for (const version of [original, edited]) {
      await inAlbum(`echo ${version} | busybox base64 -d >/uploads/cat.png`);
      await expect.poll(async () => (await served('cat.png')) === version, WAIT).toBe(true);
      await taskOrg('backup now album-upload.volumes');
    }
    await inAlbum('busybox rm /uploads/cat.png; echo later >/uploads/note');
    expect(await served('cat.png')).toBe('');

    const page = await openPhone(AT_DOMAIN);
    const link = (name: string | RegExp) => page.getByRole('link', { name }).first().click();
    await signIn(page);
    await go(page, 'Tasks');
    for (const name of ['album-web', /^Files$/, 'Deleted', 'cat.png']) await link(name);
    await expect.poll(() => page.getByRole('listitem').getByRole('button', { name: 'Put back' }).count(), WAIT).toBe(2);
    await checkView(page, 'versions');
    await button(page, 'Put back').click();
    await page.getByRole('dialog').getByRole('img', { name: 'cat.png' }).waitFor();
    await page.getByRole('dialog').getByText('adds 1 entry').waitFor();
    await page.getByRole('dialog').getByRole('button', { name: 'Put back' }).click();
    await page.getByText('cat.png is back').waitFor();
    const isRestored = async () => (await served('cat.png')) === original && atob(await served('note')) === 'later\n';
    await expect.poll(isRestored, WAIT).toBe(true);

    await cutPower(page);
    await expect.poll(isRestored, WAIT).toBe(true);
    for (const name of [/^Files$/, /^photos/, 'cat.png']) await link(name);
    await page.getByText('The present version').waitFor();
  });

  it('finds the files of a nested mount, and restores them without moving the group', async () => {
    const machine = async () => /node\d/.exec(await taskOrg('ps --filter name=album-web'))?.[0];
    const inAlbum = (script: string) => taskOrg('exec -i album-upload sh -e', script);
    await inAlbum('echo small >/uploads/thumbs/cat');
    await taskOrg('backup now album-upload.volumes');
    await inAlbum('busybox rm /uploads/thumbs/cat');
    expect((await taskOrg('volume files album-upload')).match(/\S+ +\S+$/gm)?.sort()).toEqual([
      '/uploads/  (photos)',
      '/uploads/thumbs/  (./thumbs)',
    ]);
    expect(await taskOrg('volume files album-upload:/uploads --deleted')).toMatch(/ \/uploads\/thumbs\/cat\n$/);
    expect(await notes('restore album-upload:/uploads --at 0s --dry-run')).toContain('/uploads/thumbs is another');
    expect(await notes('backup ls album-web')).toContain('name album-upload.volumes');
    const before = await machine();
    await taskOrg('restore album-upload:/uploads/thumbs/cat --yes');
    expect([await inAlbum('cat /uploads/thumbs/cat'), (await machine()) ?? 'none']).toEqual(['small\n', before]);
  });

  it('does not repeat a restore on the next machine when the first loses power during it', async () => {
    await taskOrg('ui --publish address');
    await expect.poll(() => curl(AT_ADDRESS), WAIT).toContain('<html');
    const page = await openPhone(AT_ADDRESS);
    await taskOrg('exec album-upload busybox rm /uploads/note');
    await signIn(page);
    await page.goto(`${AT_ADDRESS}/#/tasks/album-web/files?view=deleted`);
    await button(page, 'Put back').click();
    const dialog = page.getByRole('dialog');
    await dialog.getByText('adds 1 entry').waitFor();
    await cutPower(page, async (victim) => {
      // Otherwise the restore could end before the power cut.
      await lab.freeze(victim);
      await Promise.all([
        page.waitForRequest(/restore-files/),
        dialog.getByRole('button', { name: 'Put back' }).click(),
      ]);
    });
    await dialog.getByText('no longer serves the page').waitFor();
  });

  it('believes no claimed address, shares its name with no task, and closes again', async () => {
    await taskOrg(`ui --publish address,${DOMAIN}`);
    const body = JSON.stringify({ user: 'owner', password: PASSWORD });
    for (const url of [AT_ADDRESS, AT_DOMAIN]) {
      await expect
        .poll(() => curl('--json', body, '-H', `X-Forwarded-For: ${LAN}.99`, `${url}/v1/session`), WAIT)
        .toContain('torg_');
      expect(await curl('-w', '%{http_code}', `${url}/v1/tasks`)).toBe('401');
    }
    expect(await taskOrg('user devices')).not.toContain(`${LAN}.99`);
    expect(await curl('-k', `https://${lab.address(1)}:7444`)).toBe('');
    await expect(taskOrg(`run --name app --domain ${DOMAIN}/app ${BUSYBOX}`)).rejects.toThrow('that of the web page');
    await taskOrg('ui --publish off');
    for (const url of [AT_ADDRESS, AT_DOMAIN]) await expect.poll(() => curl(url), WAIT).toBe('');
    await expect.poll(() => taskOrg('ps -a'), WAIT).not.toContain('task-org-proxy');
  });
});
