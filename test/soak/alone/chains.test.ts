import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { buildImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { TaskOrgClient } from '#entry/index.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const IMAGE = 'chain-handler:1';
const PACKETS = 10_000;
const WAIT_MS = 60_000;
const SCRIPT = readFileSync(new URL('../../fixtures/chain-handler.mjs', import.meta.url), 'utf8');

function nodeImage(): Buffer {
  const paths = [
    process.execPath,
    ...(execFileSync('ldd', [process.execPath], { encoding: 'utf8' }).match(/\/\S+/g) ?? []),
  ];
  return buildImage(
    IMAGE,
    paths.map((path) => ({ kind: 'file', path: path.slice(1), mode: 0o755, data: readFileSync(path) })),
    [],
  );
}

const handler = (TAG: string) => ({
  image: IMAGE,
  command: [process.execPath, '--input-type=module', '-e', SCRIPT],
  env: { TAG, HOST: '0.0.0.0' },
  stopSignal: 'SIGKILL',
});

it.skipIf(lacks('soak', 'lab'))(
  'containers give each result once and in order while a machine loses power',
  { timeout: 330_000 },
  async () => {
    const lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), 'tochain'),
      prefix: 'tochain',
      subnet: '10.131.0.0/24',
      docker: true,
    });
    const fleet = fleetOnHosts(lab, () => []);
    onTestFinished(async () => {
      fleet.close();
      await lab.down();
    }, WAIT_MS);
    await lab.up();
    const image = nodeImage();
    await Promise.all([1, 2, 3].map((host) => lab.loadImage(host, image)));
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    await until('records version 8', WAIT_MS, async () => (await fleet.client(1).cluster()).version.current >= 8);
    const { chains } = new TaskOrgClient({ hosts: [`unix:${fleet.socketPath(1)}`] });
    const variants = { accurate: { accuracy: 0.9, constraints: ['node.name==node3'] }, fast: { accuracy: 0.5 } };
    await chains.apply({
      name: 'power',
      handlers: { first: { ...handler('a'), node: 'node2' }, last: { ...handler('b'), after: 'first', variants } },
    });
    await chains.start('power');
    const inputs = Array.from({ length: PACKETS }, (_, i) => (i === 500 ? 'crash:b' : `${i}`));
    const outputs: string[] = [];
    let longestMs = 0;
    const packets = inputs.map((input) => ({ body: Buffer.from(input) }));
    for await (const { body, cause, totalMs } of chains.stream('power', packets)) {
      if (outputs.push(cause ?? Buffer.from(body).toString()) === 2000) await lab.kill(3);
      if (outputs.length > 2000) longestMs = Math.max(longestMs, totalMs);
    }
    console.log(`longest wait for a result after the power cut: ${Math.round(longestMs)} ms`);
    expect(outputs).toEqual(inputs.map((input, i) => (i === 500 ? 'crashed' : `${input}>a>b`)));
    expect((await chains.get('power')).sessions[0]?.plan?.choices[1]?.variant).toBe('fast');
  },
);
