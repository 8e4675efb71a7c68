import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, buildImage, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { waitForUpdate } from '#features/applications/rolling-updates/client.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { ApiClient } from '#client/api-client.ts';

const LAN = '10.121.0';
const HOSTS = [1, 2, 3];
const WAIT_MS = 60_000;
const NEXT_IMAGE = 'rollout-next:1';

/** One client per machine's ingress port, without retries. Each prints a line per request. */
const LOAD = `for (const host of [${HOSTS}]) (async () => { for (;;) {
  const options = { headers: { connection: 'close' }, signal: AbortSignal.timeout(10000) };
  console.log(await fetch('http://${LAN}.' + host + ':8080', options).then((r) => r.text()).then((t) => t.trim(), (e) => 'failed: ' + (e.cause ?? e)));
  await timers.promises.setTimeout(20);
} })()`;

const web = (image: string, script: string) => ({
  name: 'web',
  image,
  command: ['busybox', 'sh', '-c', script],
  replicas: 3,
  stopSignal: 'SIGKILL',
  ports: [{ host: 8080, container: 80, mode: 'ingress' }],
  healthCheck: { http: '80/', interval: '1s', retries: 10 },
  update: { monitor: '2s' },
});
const serve = (text: string): string => `echo ${text} >/index.html; exec busybox httpd -f -h /`;

it.skipIf(lacks('soak', 'lab', 'program:nft'))(
  'no request fails during good and bad updates of three replicas',
  { timeout: 400_000 },
  async () => {
    const lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), 'toroll'),
      prefix: 'toroll',
      subnet: `${LAN}.0/24`,
      docker: true,
    });
    const fleet = fleetOnHosts(lab, () => []);
    const api = new ApiClient({ host: `unix:${fleet.socketPath(1)}` });
    onTestFinished(async () => {
      fleet.close();
      await lab.down();
    }, WAIT_MS);
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
    // The other machines have to fetch this one.
    await lab.loadImage(
      1,
      buildImage(
        NEXT_IMAGE,
        [
          {
            kind: 'file',
            path: 'bin/busybox',
            mode: 0o755,
            data: readFileSync(requireTool('busybox', 'busybox-static')),
          },
        ],
        ['busybox'],
      ),
    );
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    await api.json('POST', '/v1/tasks', web(BUSYBOX_IMAGE, serve('old')));
    await expect
      .poll(() => api.get('/v1/tasks/web'), { timeout: WAIT_MS, interval: 500 })
      .toMatchObject({ slots: HOSTS.map(() => ({ health: 'healthy' })) });
    for (const host of HOSTS)
      await expect
        .poll(() => lab.exec(1, ['busybox', 'wget', '-Y', 'off', '-qO-', `${LAN}.${host}:8080`]), {
          timeout: WAIT_MS,
          interval: 500,
        })
        .toMatchObject({ stdout: 'old\n' });
    const load = await lab.spawn(1, 'load', [process.execPath, '-e', LOAD]);
    const answers = (): string[] => readFileSync(load.logFile, 'utf8').split('\n').slice(0, -1);
    await expect.poll(answers, { timeout: WAIT_MS }).toContain('old');
    const update = async (image: string, script: string): Promise<string> => {
      await api.json('PUT', '/v1/tasks/web', web(image, script));
      return await waitForUpdate(api, 'web', WAIT_MS).then(() => 'completed', String);
    };

    expect.soft(await update(NEXT_IMAGE, serve('new'))).toBe('completed');
    expect.soft(await update('rollout-next:typo', serve('typo'))).toMatch(/rolled back.*cannot get image/);
    expect.soft(await update(NEXT_IMAGE, 'exit 1')).toMatch(/rolled back.*code 1/);

    const counts = [...Map.groupBy(answers(), String)].map(([answer, all]) => [answer, all.length]);
    console.log(counts);
    expect(counts.map(([answer]) => answer)).toEqual(['old', 'new']);
  },
);
