import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import type { Browser, Locator } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { launchBrowser, layoutProblems } from '#test/fixtures/browser.ts';
import { WAIT_MS } from '#test/fixtures/cluster.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { PageSession, PHONE } from '#test/fixtures/page-session.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Registry, REGISTRY_NEEDS } from '#test/fixtures/registry.ts';

// A stack of two services with real containers and a real registry, on a phone. The tests build on each other.

const SUBNET = '10.143.7.0/24';
const SERVE = 'trap exit TERM; busybox httpd -f -p 80 -h /data & wait';

describe.skipIf(lacks('soak', 'lab', 'program:chromium', REGISTRY_NEEDS))(
  "a stack's history",
  { timeout: 240_000 },
  () => {
    const prefix = 'tohist';
    const engineArgs = ['--insecure-registry', SUBNET];
    const lab = createHostLab({
      hosts: 1,
      dir: join(tmpdir(), prefix),
      prefix,
      subnet: SUBNET,
      docker: true,
      engineArgs,
    });
    const fleet = fleetOnHosts(lab, () => ['--set', 'images.registry=fallback']);
    let registry: Registry;
    let image: string;
    let browser: Browser;
    let tab: PageSession;
    let morning: string;

    function taskOrg(args: readonly string[], input = ''): Promise<string> {
      const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
      return lab.run(1, [...program, '--data-dir', `${lab.homeInside}/task-org`, ...args], {
        cwd: '/',
        input,
        timeoutMs: 150_000,
      });
    }
    const inside = (service: string, script: string) => taskOrg(['exec', `shop-${service}`, 'sh', '-c', script]);
    const push = (version: string) => registry.push('shop:1', { files: { version }, command: ['sh', '-c', SERVE] });
    const point = (text: string | RegExp) =>
      tab.card('History').getByRole('listitem').filter({ hasText: text }).first();
    const atTime = (name: string) => tab.button(name, tab.card('History')).first();

    async function up(edition: string): Promise<void> {
      const service = { image, environment: { EDITION: edition } };
      const services = {
        web: { ...service, ports: ['8080:80'], volumes: ['files:/data'] },
        db: { ...service, volumes: ['rows:/data'] },
      };
      await taskOrg(
        'compose -p shop -f - up --wait'.split(' '),
        JSON.stringify({ services, volumes: { files: {}, rows: {} } }),
      );
    }

    async function write(text: string): Promise<void> {
      for (const service of ['web', 'db']) await inside(service, `echo ${text} >/data/index.html`);
    }

    /** Both services have these files, this image and this data. */
    async function expectShop(edition: string, version: string, data: string): Promise<void> {
      for (const service of ['web', 'db'])
        await expect
          .poll(() => inside(service, 'echo $EDITION $(cat /version) $(cat /data/index.html)').catch(String))
          .toBe(`${edition} ${version} ${data}\n`);
    }

    async function expectOnScreen(element: Locator): Promise<void> {
      await element.waitFor();
      const isVisible = async () => {
        const { y = -1, height = 0 } = (await element.boundingBox()) ?? {};
        return y >= 0 && y + height <= PHONE.height;
      };
      await expect.poll(isVisible, { timeout: 5000 }).toBe(true);
    }

    async function checkView(name: string): Promise<void> {
      expect.soft(await layoutProblems(tab.page, name)).toEqual([]);
      await tab.page.setViewportSize(PHONE);
    }

    beforeAll(async () => {
      [registry] = await Promise.all([Registry.start(), lab.up()]);
      image = `${(await registry.serve(lab, 1)).address}/shop:1`;
      await push('v1');
      await fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
      await until('version 15', WAIT_MS, async () => (await fleet.client(1).cluster()).version.current >= 15);
      await up('first');
      await write('morning');
      await taskOrg(['backup', 'now', '--stack', 'shop']);
      morning = new Date().toISOString();
      await up('second');
      await write('evening');
      browser = await launchBrowser({ lab, host: 1, address: '127.0.0.1' });
      tab = await PageSession.open(browser, (await taskOrg(['ui', '--print'])).trim());
      await tab.page.setViewportSize(PHONE);
    }, 400_000);
    afterEach(async ({ task }) => {
      if (task.result?.state === 'fail') console.error(await tab.page.locator('main').innerText());
      await tab.page.keyboard.press('Escape');
      expect(tab.errors.splice(0)).toEqual([]);
    });
    afterAll(async () => {
      await browser?.close();
      fleet.close();
      await lab.down().finally(() => registry?.stop());
    });

    it('updates the images from the page, and calls only the backup that was made by hand manual', async () => {
      await push('v2');
      await tab.go('stacks/shop');
      await tab.confirm(tab.button('Update now'));
      await tab.card('Image updates').getByText('completed', { exact: true }).waitFor({ timeout: 180_000 });
      await expectShop('second', 'v2', 'evening');
      await tab.go('tasks/shop-db/backups');
      await tab.see('before an update or rollback');
      expect(await tab.card('Backups').getByText('manual', { exact: true }).count()).toBe(1);
      await tab.go('stacks/shop');
      await point(/update/).waitFor();
      await checkView('stack-with-history');
    });

    it('reads "yesterday" as a time, and says that the stack is younger', async () => {
      await tab.button('Start a test stack').click();
      await tab.page.getByLabel('Data from').fill('yesterday');
      await tab.page.locator('dialog [type=submit]').click();
      await tab.see(/no point from .* 23:59:59/, tab.page.getByRole('dialog'));
      await tab.page.keyboard.press('Escape');
      await tab.follow('History');
      await atTime('Go back').click();
      await tab.see(/no point from .* 23:59:59/, tab.page.getByRole('dialog'));
      await tab.page.locator('dialog [type=submit]').click();
      await tab.see('Nothing was changed');
    });

    it('opens a point as a test stack, and says on its row that Remove deletes it', async () => {
      await tab.button('Look at it', point('manual')).click();
      const open = tab.button('Open web:80');
      await expectOnScreen(open);
      const [testStack] = await Promise.all([tab.page.context().waitForEvent('page'), open.click()]);
      await testStack.getByText('morning').waitFor();
      await testStack.close();
      await checkView('history-copy');
      await expectShop('second', 'v2', 'evening');
      await tab.go('stacks');
      const remove = tab.page.getByRole('button', { name: /^Remove shop-copy-/ });
      await tab.confirm(remove, 'A test stack is deleted with all that was changed in it');
      await remove.waitFor({ state: 'detached' });
    });

    it('takes both services back to a typed time in one action, and undoes that', async () => {
      await tab.go('stacks/shop');
      await tab.page.getByLabel('As it was').fill(morning);
      await atTime('Go back').click();
      await tab.see('Its Compose files go back to revision 1');
      await tab.see(/shop goes back to [\d-]+ \d\d:\d\d:\d\d (UTC|[+-])/);
      await checkView('history-plan');
      await expectShop('second', 'v2', 'evening');
      await tab.page.locator('dialog [type=submit]').click();
      await expectOnScreen(tab.button('Undo'));
      await tab.see('shop is back as it was');
      expect(await inside('db', 'cat /data/index.html')).toBe('morning\n');
      await expectShop('first', 'v1', 'morning');
      await checkView('history-undo');
      await tab.confirm(tab.button('Undo'), 'shop goes back to');
      await expectShop('second', 'v2', 'evening');
    });

    it('leads from a service to the history, instead of restoring it alone', async () => {
      for (const [section, action] of [
        ['Backups', 'Restore'],
        ['Revisions', 'Roll back'],
      ] as const) {
        await tab.go(`tasks/shop-db/${section.toLowerCase()}`);
        await tab.card(section).locator('tbody tr').nth(1).waitFor();
        expect(await tab.button(action).count()).toBe(0);
      }
      await tab.follow('History of shop');
      await point('manual').waitFor();
    });

    it('brings a deleted stack back at an earlier point', async () => {
      await tab.go('stacks');
      await tab.confirm(tab.button('Remove shop'));
      await tab.confirm(tab.button('Delete', tab.card('Removed stacks')));
      await tab.follow('History', tab.card('Trash'));
      await point('in the trash').waitFor();
      await checkView('history-deleted');
      await tab.confirm(tab.button('Go back', point('manual')), 'from the trash');
      await expectShop('first', 'v1', 'morning');
    });

    it('groups the points by day, and keeps a dialog whose routine backup expires', async () => {
      const noon = new Date().setHours(12, 0, 0, 0);
      const backupAt = (at: number, i: number) => ({
        id: `p000000${i}`,
        at,
        kind: 'backup',
        description: `backup ${i}`,
        revision: null,
        dataAt: at,
      });
      let items = [0, 24, 25, 26, 96].map((hours, i) => backupAt(noon - hours * 3_600_000, i));
      await tab.page.route('**/history', (route) => route.fulfill({ json: { items, warnings: [] } }));
      const days = () => tab.card('History').locator('summary').allInnerTexts();
      await expect.poll(days).toEqual(['Today 1 point', 'Yesterday 3 points', expect.stringMatching(/day, \d{4}-/)]);
      await tab.page.getByText('Yesterday 3 points').click();
      await tab.button('Show 2 more backups').click();
      await tab.button('Go back', point('backup 3')).click();
      items = items.slice(0, 1);
      for (let i = 0; i < 2; i++) await tab.page.waitForResponse('**/history');
      await tab.see('it may have expired', tab.page.getByRole('dialog'));
      await tab.page.keyboard.press('Escape');
      await expect.poll(days).toEqual(['Today 1 point']);
    });
  },
);
