import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { describe, expect, it } from 'vitest';
import { createHostLab } from '../../src/chaos/scenario/hosts/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '../../src/chaos/scenario/hosts/image.ts';
import { LAB_PATH } from '../../src/chaos/scenario/hosts/requirements.ts';
import type { HostLab } from '../../src/chaos/scenario/hosts/types.ts';
import { lacks } from '../fixtures/prerequisites.ts';

// Runs the README's commands as they are written. The hosts reach no registry, so the install step is replaced by links to
// this build, and the image is made locally under the README's tag.

const HOSTS = [1, 2, 3];
const WAIT = { timeout: 60_000, interval: 500 };
const BIN = '/run/readme-bin';
const env = { PATH: `${BIN}:${dirname(process.execPath)}:${LAB_PATH}` };

/** The commands in the first shell block below a heading. */
function commandsUnder(heading: string): string[] {
  const block = readFileSync('README.md', 'utf8')
    .split(`## ${heading}\n`)[1]
    ?.match(/```sh\n(.*?)```/s)?.[1];
  if (block === undefined) throw new Error(`the README has no commands under "${heading}"`);
  return block.trim().split(/(?<!\\)\n/);
}

const shell = (lab: HostLab, host: number, line: string): Promise<string> =>
  lab.run(host, ['sh', '-c', line], { env, timeoutMs: 90_000 });

async function linkPrograms(lab: HostLab, host: number): Promise<void> {
  const { bin } = JSON.parse(readFileSync('package.json', 'utf8')) as { bin: Record<string, string> };
  await lab.run(host, ['mkdir', BIN]);
  for (const [name, path] of Object.entries(bin)) await lab.run(host, ['ln', '-s', resolve(path), join(BIN, name)]);
}

async function startCluster(lab: HostLab): Promise<void> {
  let token = '';
  for (const line of commandsUnder('Start a cluster')) {
    const named = /# machines? ([^:]+)/.exec(line)?.[1] ?? '';
    const hosts = HOSTS.filter((host) => named.includes(String(host)));
    expect(hosts, `machines named in: ${line}`).not.toEqual([]);
    for (const host of hosts) {
      if (line.startsWith('task-org-peer')) {
        await lab.spawn(host, 'task-org-peer', ['sh', '-c', line.replace('TOKEN', token)], { env });
        await expect.poll(() => shell(lab, host, 'task-org node ls'), WAIT).toContain('master');
      } else {
        token = /torg1_\S+/.exec(await shell(lab, host, line))?.[0] ?? token;
      }
    }
  }
  await expect.poll(() => shell(lab, 1, 'task-org cluster status'), WAIT).toContain('3 of 3 voters');
}

describe.skipIf(lacks('lab'))('the README', () => {
  it('forms a cluster of three whose first task survives a power cut', { timeout: 240_000 }, async () => {
    const prefix = 'toreadme';
    const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.142.0.0/24', docker: true });
    const commands = commandsUnder('Run a task');
    const image = /busybox:\S+/.exec(commands.join('\n'))?.[0];
    if (image === undefined) throw new Error('the first task no longer uses busybox: make its image here');
    const locate = async (from: number): Promise<number> => {
      const { node } = JSON.parse(await shell(lab, from, 'task-org ps --format json')) as { node: string };
      const host = HOSTS.find((one) => lab.hostname(one) === node);
      if (host === undefined || !lab.isUp(host)) throw new Error(`the task is on ${node}`);
      return host;
    };
    const page = async (from: number): Promise<string> =>
      await shell(lab, from, `busybox wget -qO- http://${lab.address(await locate(from))}:8080/`);
    try {
      await lab.up();
      for (const host of HOSTS) await linkPrograms(lab, host);
      for (const host of HOSTS) {
        await lab.loadImage(host, busyboxImage());
        await lab.run(host, ['docker', 'tag', BUSYBOX_IMAGE, image]);
      }
      await startCluster(lab);
      for (const line of commands) await shell(lab, 1, line);
      expect(await page(1)).toContain('hello');

      const victim = await locate(1);
      const survivor = (victim % HOSTS.length) + 1;
      await lab.kill(victim);
      await expect.poll(() => page(survivor), WAIT).toContain('hello');
      expect(await shell(lab, survivor, 'task-org why web')).toContain(lab.hostname(victim));
    } finally {
      await lab.down();
    }
  });
});
