import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '../../src/chaos/scenario/hosts/image.ts';
import { until } from '../../src/chaos/scenario/until.ts';
import { fleetOnHosts } from '../fixtures/fleet.ts';
import { createHostLab } from '../fixtures/host-lab.ts';
import { lacks } from '../fixtures/prerequisites.ts';

const HOSTS = [1, 2, 3];
const WAIT_MS = 60_000;
const FORMAT = '{{.ID}} {{.State}} {{.Label "org.task-org.address"}}';

describe.skipIf(lacks('lab'))('the successor of an exclusive task', { timeout: 120_000 }, () => {
  const prefix = 'toprep';
  const lab = createHostLab({
    hosts: 3,
    dir: join(tmpdir(), prefix),
    prefix,
    subnet: '10.108.0.0/24',
    docker: true,
  });
  const fleet = fleetOnHosts(lab);

  async function containers(hosts: readonly number[]) {
    const ofHost = async (host: number) => {
      const listed = await lab.run(host, ['docker', 'ps', '--all', '--format', FORMAT]);
      const lines = listed.matchAll(/^(\S+) (\S+) (\S+)$/gm);
      return Array.from(lines, ([, id, state, address = '']) => ({ host, id, state, address }));
    };
    return (await Promise.all(hosts.map(ofHost))).flat();
  }
  const find = (hosts: readonly number[], state: string) =>
    until(`a container is ${state}`, WAIT_MS, async () => (await containers(hosts)).find((c) => c.state === state), 20);
  const hasRules = async ({ host, address }: { host: number; address: string }): Promise<boolean> =>
    (await lab.run(host, ['nft', 'list', 'ruleset'])).includes(`chain from_${address} `);

  beforeAll(async () => {
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    const command = ['sh', '-c', 'hostname >/etc/name; exec httpd -f -h /etc'];
    const ports = [{ host: 8000, container: 80, mode: 'ingress' }];
    await fleet.submit({ name: 'web', image: BUSYBOX_IMAGE, command, ports, onPartition: 'stop' });
  }, 120_000);
  afterAll(async () => {
    fleet.close();
    await lab.down();
  }, 60_000);

  it('is prepared while the lease runs, and removed with its rules when the machine returns', async () => {
    const old = await find(HOSTS, 'running');
    await until(
      'the task is known to run',
      WAIT_MS,
      async () => (await fleet.tasks())[0]?.slots[0]?.state === 'running',
    );
    await lab.cut(old.host);
    const prepared = await find(HOSTS, 'created');
    expect(await hasRules(prepared)).toBe(true);
    await lab.heal();
    await expect.poll(() => containers(HOSTS), { timeout: 20_000 }).toEqual([old]);
    await expect.poll(() => hasRules(prepared), { timeout: 20_000 }).toBe(false);
  });

  it('starts in the prepared container after a power cut', async () => {
    await fleet.untilAlive(3);
    const old = await find(HOSTS, 'running');
    const others = HOSTS.filter((host) => host !== old.host);
    const url = `http://${lab.address(others[0] ?? 0)}:8000/name`;
    const ask = async (): Promise<string> => (await lab.exec(others[1] ?? 0, ['curl', '-s', '-m', '1', url])).stdout;
    const hostname = await until('the task answers', WAIT_MS, async () => (await ask()) || undefined);
    await lab.kill(old.host);
    const prepared = await find(others, 'created');
    expect(await find(others, 'running')).toEqual({ ...prepared, state: 'running' });
    await expect.poll(ask, { timeout: 20_000 }).toBe(hostname);
  });
});
