import { readFileSync } from 'node:fs';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { expectUploads, HOSTS, report, useExampleCluster } from '#test/fixtures/example-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Uploader } from '#test/fixtures/uploader.ts';

// Projects run under docker-compose on host 1, and move in by the lines of the manual. The tests build on each other.

const manual = readFileSync(new URL('../../docs/moving-in.md', import.meta.url), 'utf8');
const RECIPE = /## Importing with.*?```sh\n(.*?)```/s.exec(manual)?.[1] ?? '';
const WAIT = { timeout: 120_000, interval: 1000 };

describe.skipIf(lacks('soak', 'program:docker-compose', ...EXAMPLE_NEEDS))('moving in', { timeout: 600_000 }, () => {
  const { lab, cluster, app } = useExampleCluster('tomove', '10.191.0.0/24');
  let client: Uploader;
  beforeAll(() => cluster.form(), 120_000);
  afterAll(() => client?.stop());

  async function cutPower(victim: number): Promise<void> {
    client.host = (victim % HOSTS.length) + 1;
    await app.untilProtected(client.host);
    await client.more(5);
    cluster.fleet.setReachable([victim], false);
    await lab.kill(victim);
    await client.more(5);
  }

  it('the example keeps every upload that it took under Docker', async () => {
    await app.dockerCompose(1, 'up', '--wait');
    client = new Uploader(lab, 1);
    await client.more(20);
    await expect(app.script(1, 'task-org up -d --import-volumes')).rejects.toThrow('in use by the container');
    report(`${client.acknowledged.length} uploads under Docker\n${await app.script(1, RECIPE)}`);
    await client.more(5);
    await expectUploads(app, client);
    expect(await app.script(1, 'task-org up -d')).toMatch(/^(\S+ unchanged\n){6}(\S+: running .*\n)*$/);
  });

  it('and through a reboot of the former Docker machine', async () => {
    await cutPower(1);
    await cluster.restore(1);
    await app.answers(1);
    client.host = 1;
    await client.more(5);
    expect((await lab.runningContainers(1)).filter((name) => !name.startsWith('taskorg-'))).toEqual([]);
    await expectUploads(app, client);
  });

  it("and through a power cut of the database's machine", async () => {
    const { node } = (await app.tasks(1)).find(({ name }) => name === 'uploads-db') ?? {};
    const victim = HOSTS.find((host) => nodeName(host) === node) ?? expect.unreachable(`the database is on ${node}`);
    await cutPower(victim);
    await client.stop();
    await expectUploads(app, client);
    report(`${client.acknowledged.length} uploads in all`);
    await cluster.restore(victim);
    await app.answers(victim);
    await app.taskOrg(1, 'down');
  });

  it('anonymous volumes arrive alone, in groups and replicated, and can be replaced', async () => {
    const dir = `${lab.homeInside}/mix`;
    const sh = (lines: string): Promise<string> => app.script(1, lines, dir);
    const service = (fields: object) => ({
      image: 'box',
      command: 'sleep 9999',
      stop_signal: 'SIGKILL',
      restart: 'always',
      ...fields,
    });
    const sync = { 'x-task-org': { replication: 'sync' } };
    const services = {
      bare: service({}),
      listed: service({ volumes: ['/data', './files:/files'] }),
      member: service({ volumes: ['one:/a'] }),
      other: service({ volumes: ['one:/a'] }),
      synced: service(sync),
      twin: service({ volumes: ['two:/b'], ...sync }),
      twin2: service({ volumes: ['two:/b'], ...sync }),
    };
    const names = Object.keys(services).join(' ');
    await lab.loadImage(1, busyboxImage());
    await lab.run(1, ['mkdir', '-p', `${dir}/files`]);
    await sh(`echo '${JSON.stringify({ services, volumes: { one: {}, two: {} } })}' >compose.yaml
      printf 'FROM ${BUSYBOX_IMAGE}\\nVOLUME /data\\n' | docker build -q -t box -
      touch files/x; ln files/x files/y; docker compose up -d
      for s in ${names}; do docker compose exec -T $s sh -c "echo $s >/data/f; ln /data/f /data/g"; done`);
    const each = (script: string) => sh(`for s in ${names}; do task-org compose exec -T $s sh -c '${script}'; done`);
    const found = async () => (await each('cat /data/g').catch(String)).trim().replaceAll('\n', ' ');
    report(await sh(RECIPE.replace(' && docker compose down', '')));
    expect(await found()).toBe(names);
    expect(await sh('task-org compose exec -T listed stat -c %h /files/x')).toBe('2\n');

    await each('echo today >/data/f');
    const today = names.replaceAll(/\w+/g, 'today');
    const replaced = await sh('task-org up --wait --replace-volumes');
    report(replaced);
    await expect.poll(found, WAIT).toBe(names);
    await sh(/back to the state before: (.*)/.exec(replaced)?.[1]?.replaceAll(/( &&|$)/g, ' --yes$1') ?? 'false');
    await expect.poll(found, WAIT).toBe(today);

    report(await sh('task-org down; task-org up --wait; task-org compose ps'));
    expect(await found()).toBe(today);
    cluster.fleet.setReachable([1], false);
    await lab.kill(1);
    await cluster.restore(1);
    await expect.poll(found, WAIT).toBe(today);
    expect((await lab.runningContainers(1)).filter((name) => !name.startsWith('taskorg-'))).toEqual([]);
  });
});
