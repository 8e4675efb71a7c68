import { copyFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import type { TestStackView } from '#features/applications/test-stacks/schemas.ts';
import { launchBrowser } from '#test/fixtures/browser.ts';
import { CADDY_IMAGE } from '#test/fixtures/caddy-image.ts';
import { type ImageRecipes, install, loadImages } from '#test/fixtures/example-images.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A test stack is started on host 1 and runs on host 2. Host 3 is a laptop on the LAN. The tests build on each other.

const HOSTS = [1, 2];
const LAPTOP = 3;
const WAIT = { timeout: 60_000, interval: 500 };
const ADDRESS = '10.141.0.60';
const DOMAIN = 'page.internal';
const PUBLIC = '203.0.113.9';

const IMAGES: ImageRecipes = {
  ...CADDY_IMAGE,
  'app:1': (root) => {
    install(root, [process.execPath]);
    copyFileSync('test/fixtures/browsed-app.mjs', join(root, 'app.mjs'));
    return ['CMD ["/usr/local/bin/node", "/app.mjs"]'];
  },
};

describe.skipIf(lacks('soak', 'lab', 'caddy', 'program:chromium', 'program:curl'))(
  'a test stack',
  { timeout: 180_000 },
  () => {
    const prefix = 'toopen';
    const lab = createHostLab({
      hosts: LAPTOP,
      dir: join(tmpdir(), prefix),
      prefix,
      subnet: '10.141.0.0/24',
      docker: true,
    });
    const fleet = fleetOnHosts(lab, () => ['--set', 'api.listen=0.0.0.0:7443']);
    let testStack: TestStackView;

    function taskOrg(line: string, input = ''): Promise<string> {
      const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
      const command = [...program, '--data-dir', `${lab.homeInside}/task-org`, ...line.split(' ')];
      return lab.run(1, command, { cwd: '/', input, timeoutMs: 150_000 });
    }
    const curl = async (host: number, ...args: string[]): Promise<string> =>
      (await lab.exec(host, ['curl', '-sk', '--noproxy', '*', '-m', '3', ...args])).stdout;

    /** Without `origin`, the browser runs on host 1. */
    async function signIn(role: string, origin?: string, address = '127.0.0.1') {
      const browser = await launchBrowser({ lab, host: origin ? LAPTOP : 1, address });
      onTestFinished(() => browser.close());
      const page = await (await browser.newContext({ ignoreHTTPSErrors: true })).newPage();
      const token = (await taskOrg(`api-token create ${role}-${Date.now()} --role ${role}`)).trim();
      const url = origin ?? new URL((await taskOrg('ui --print')).trim()).origin;
      await vi.waitFor(() => page.goto(url), WAIT);
      await page.evaluate(`localStorage.setItem('task-org.session', '${token}')`);
      await page.goto(`${url}/#/stacks/shop`);
      await page.reload();
      await page.getByText(`web:3000 at 127.0.0.1`).waitFor();
      return { page, url, token, open: page.getByRole('button', { name: 'Open web:3000' }).first() };
    }

    beforeAll(async () => {
      await lab.up();
      await loadImages(lab, HOSTS, IMAGES);
      await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
      const web = { image: 'app:1', stop_signal: 'SIGKILL', ports: ['8080:3000'], volumes: ['data:/data'] };
      await taskOrg('compose -p shop -f - up --wait', JSON.stringify({ services: { web }, volumes: { data: {} } }));
      await taskOrg('backup now --stack shop');
      await taskOrg(`address set ${ADDRESS}`);
      await taskOrg(`ui --publish address,${DOMAIN}`);
      testStack = JSON.parse(
        await taskOrg(`try shop --on ${nodeName(2)} --format json -p web:3000 -p web:0.0.0.0:9090:3000`),
      );
    }, 400_000);
    afterAll(async () => {
      fleet.close();
      await lab.down();
    });

    it('answers only on the loopback of the machine where it was started', async () => {
      const at = (host: number, address: string) => curl(host, `http://${address}:${testStack.ports[0]?.host}/data`);
      await expect.poll(() => at(1, '127.0.0.1'), WAIT).toBe('private');
      const others = [at(2, '127.0.0.1'), ...[ADDRESS, lab.address(1), lab.address(2)].map((one) => at(LAPTOP, one))];
      expect(await Promise.all(others)).toEqual(['', '', '', '']);
    });

    it('answers the LAN at an explicit address, and no public client', async () => {
      await lab.run(LAPTOP, ['ip', 'address', 'add', PUBLIC, 'dev', 'lo']);
      await lab.run(1, ['ip', 'route', 'add', PUBLIC, 'via', lab.address(LAPTOP)]);
      expect(await curl(LAPTOP, '--interface', PUBLIC, `https://${lab.address(1)}:7443/v1/tasks`)).toContain('token');
      expect(await curl(LAPTOP, '--interface', PUBLIC, `http://${lab.address(1)}:9090/data`)).toBe('');
      expect(await curl(LAPTOP, `http://${lab.address(1)}:9090/data`)).toBe('private');
      expect(await curl(LAPTOP, `http://${lab.address(2)}:9090/data`)).toBe('');
    });

    it.each([
      ['on loopback', undefined, undefined],
      ['at api.listen', `https://${lab.address(2)}:7443`, lab.address(2)],
      ["at the cluster's address", `https://${ADDRESS}:7444`, ADDRESS],
      ['at its domain', `https://${DOMAIN}`, lab.address(1)],
    ])('opens in one click from the page %s, without its session', async (_where, origin, address) => {
      const { page, url, open } = await signIn('operator', origin, address);
      const [tab] = await Promise.all([page.context().waitForEvent('page'), open.click()]);
      await expect.poll(() => tab.title().catch(String), WAIT).toBe('5000000 bytes from user=ann, pushed');
      expect(await tab.evaluate('[localStorage.length, document.cookie, opener]')).toEqual([0, 'user=ann', null]);
      const callApi = `fetch('${url}/v1/tasks', { credentials: 'include' }).then(() => 'read', () => 'refused')`;
      expect(await tab.evaluate(callApi)).toBe('refused');
      const stranger = await (page.context().browser() ?? expect.unreachable()).newPage({ ignoreHTTPSErrors: true });
      expect((await stranger.goto(tab.url()))?.status()).toBe(403);
    });

    it('does not open for a viewer', async () => {
      const { url, token, open } = await signIn('viewer');
      expect(await open.count()).toBe(0);
      const request = ['-H', `authorization: Bearer ${token}`, '--json', '{"service":"web","port":3000}'];
      expect(await curl(1, ...request, `${url}/v1/copies/${testStack.name}/links`)).toContain(
        'needs the role operator',
      );
    });

    it('closes all its ports when it ends', async () => {
      const ports = async () => (await Promise.all(HOSTS.map((host) => lab.run(host, ['ss', '-Hltn'])))).join();
      expect((await ports()).match(/:(28\d{3}|9090)\b/g)).toHaveLength(5);
      await taskOrg('try --rm shop');
      await expect.poll(ports, WAIT).not.toMatch(/:(28\d{3}|9090)\b/);
    });
  },
);
