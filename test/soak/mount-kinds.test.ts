import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { HOSTS } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// One stack is deployed from host 1, and its mounts change their kinds. The tests build on each other.

describe.skipIf(lacks('soak', 'lab', 'volumes'))('the kinds of mounts', { timeout: 300_000 }, () => {
  const prefix = 'tokinds';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.211.0.0/24', docker: true });
  const cluster = new OurCluster(lab, HOSTS);
  const app = new ExampleApp(lab);
  const home = lab.homeInside;
  const sh = (host: number, lines: string) => app.script(host, `mkdir -p tv; cd tv\n${lines}`, home);
  const inside = (host: number, service: string, line: string) =>
    sh(host, `task-org compose -p tv exec -T ${service} sh -c '${line}'`);
  const box = (...volumes: string[]) => ({
    image: BUSYBOX_IMAGE,
    command: 'sleep 9999',
    stop_signal: 'SIGKILL',
    volumes,
  });
  const up = 'task-org up --wait --storage /fonts=copied --storage /media=copied';
  const pin = '--storage /local=pinned';

  beforeAll(async () => {
    await lab.up();
    await lab.loadImage(1, busyboxImage());
    await cluster.form();
    for (const host of HOSTS) await sh(host, `mkdir ${home}/media; echo film >${home}/media/a; sync`);
    const services = {
      app: box(`${home}/config:/config`, `${home}/media:/media:ro`, `${home}/fonts:/fonts:ro`),
      beside: box('./common:/common'),
      tied: box('./local:/local', './common:/common'),
    };
    await sh(
      1,
      `mkdir ${home}/config ${home}/fonts local; echo old | tee ${home}/config/db ${home}/fonts/a local/a
      echo '${JSON.stringify({ services })}' >compose.yaml; task-org allow --all ${home}; ${up} ${pin}`,
    );
  }, 400_000);
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('imports a deployed host path with its last write, and refuses to return to the original', async () => {
    await inside(1, 'app', 'echo pinned >>/config/db');
    await sh(1, `${up} ${pin} --storage /config=replicated`);
    await inside(1, 'app', 'echo replicated >>/config/db; sync');
    expect(await sh(1, `${up} ${pin}`)).toMatch('tv-app unchanged');
    expect(await sh(1, `! ${up} ${pin} --storage /config=pinned`)).toMatch('its present data is in the cluster');
    expect(await sh(1, `! ${up}`)).toMatch('local cannot be copied from here');
    expect(await sh(1, `! ${up} ${pin} --storage /common=pinned`)).toMatch('the cluster has its present data');
  });

  it('fails over with the replicated and copied ones, and keeps the group of a pinned one', async () => {
    await inside(1, 'tied', 'echo new >>/local/a; sync');
    expect(await sh(1, 'docker ps --format {{.Names}}')).toMatch('tv-app');
    await lab.kill(1);
    await expect
      .poll(() => inside(2, 'app', 'echo $(cat /config/db /media/a /fonts/a)').catch(String), {
        timeout: 120_000,
        interval: 2000,
      })
      .toMatch('old pinned replicated film old');
    for (const host of [2, 3]) expect(await sh(host, 'docker ps --format {{.Names}}')).not.toMatch(/tied|beside/);
  });
});
