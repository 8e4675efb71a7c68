import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect, it, onTestFinished } from 'vitest';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { until } from '#chaos/scenario/until.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { clientOf, startCalls, stopStrategy, untilOnlyMain, WAIT_MS } from '#test/fixtures/strategy-lab.ts';

// examples/faces on lab hosts. Needs python3-opencv, opencv-data and python3-skimage.

const PORTRAIT = '/usr/lib/python3/dist-packages/skimage/data/astronaut.png';
const PACKAGES = [
  `file:${PORTRAIT}`,
  'file:/usr/share/opencv4/haarcascades',
  'file:/usr/share/doc/python3-opencv',
] as const;
const NOSE = { x: 225, y: 125 };
const STRONG = 3;

function expectFace(answer: string, variant: string): void {
  const result = JSON.parse(answer) as { variant: string; faces: [number, number, number, number][] };
  const hits = result.faces.filter(([x, y, w, h]) => x < NOSE.x && NOSE.x < x + w && y < NOSE.y && NOSE.y < y + h);
  expect([result.variant, hits.length]).toEqual([variant, 1]);
}

it.skipIf(lacks('soak', 'lab', ...PACKAGES))(
  'faces are detected under one name while the strong machine loses power and returns',
  { timeout: 330_000 },
  async () => {
    const lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), 'task-org-faces'),
      prefix: 'tofaces',
      subnet: '10.131.0.0/24',
      docker: false,
    });
    const fleet = fleetOnHosts(lab, (host) => [
      '--runtime',
      'process',
      '--label',
      `type=${host === STRONG ? 'strong' : 'small'}`,
    ]);
    onTestFinished(async () => {
      fleet.close();
      await lab.down();
    });
    await lab.up();
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: '' });
    const client = clientOf(fleet, 1);
    const program = [join(process.cwd(), 'dist/task-org.js'), '--host', `unix:${fleet.socketPath(1)}`];
    const cli = async (line: string): Promise<string> =>
      (await promisify(execFile)(process.execPath, [...program, ...line.split(' ')], { cwd: 'examples/faces' })).stdout;
    const readme = readFileSync('examples/faces/README.md', 'utf8').replaceAll('$PICTURE', PORTRAIT);
    const runSection = async (title: string): Promise<void> => {
      const [section = ''] = readme.split(`## ${title}\n`)[1]?.split('\n## ') ?? [];
      for (const [, line = ''] of section.matchAll(/^task-org (.*)$/gm)) console.log(await cli(line));
    };
    const cutPower = async (): Promise<number> => {
      fleet.setReachable([STRONG], false);
      return await lab.kill(STRONG);
    };
    const restorePower = async (): Promise<void> => {
      await lab.start(STRONG);
      await fleet.restart(STRONG);
    };

    await runSection('As a strategy');
    const calls = await startCalls(lab, 1, await client.strategies.get('faces'), PORTRAIT);
    expectFace((await calls.first('accurate', 0)).text, 'accurate');
    const cutAt = await cutPower();
    const light = await calls.first('fast', cutAt);
    expectFace(light.text, 'fast');
    await restorePower();
    await untilOnlyMain(client, 'faces');
    expectFace((await calls.first('accurate', Date.now())).text, 'accurate');
    expect(calls.failedSince(light.at)).toEqual([]);
    calls.stop();
    console.log(
      `fast answered after ${light.at - cutAt} ms; ${calls.since(light.at).length} requests followed\n${await cli('strategy why faces')}`,
    );
    await stopStrategy(client, 'faces');

    await runSection('As a chain');
    const detect = async (): Promise<string> =>
      Buffer.from((await client.chains.send('faces', { body: readFileSync(PORTRAIT) })).body).toString();
    expectFace(await detect(), 'accurate');
    await cutPower();
    expectFace(await detect(), 'fast');
    await restorePower();
    await until('the chain is accurate again', WAIT_MS, async () => (await detect()).includes('accurate'), 500);
  },
);
