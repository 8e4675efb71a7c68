import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { HOSTS } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A project on host 1 whose small binds stay real files, while its service runs on another host. The tests build on each other.

const WAIT_MS = 90_000;

describe.skipIf(lacks('soak', 'lab', 'volumes'))('synchronized folders', { timeout: 300_000 }, () => {
  const prefix = 'tosync';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.187.41.0/24', docker: true });
  const cluster = new OurCluster(lab, HOSTS);
  const app = new ExampleApp(lab);
  const sh = (lines: string): Promise<string> => app.script(1, `mkdir -p site; cd site\n${lines}`, lab.homeInside);
  const inApp = (lines: string): Promise<string> => sh(`task-org compose exec -T app sh -c '${lines}'`);
  const eventually = (lines: string): Promise<string> =>
    until(lines, WAIT_MS, () => sh(`${lines}; echo`).catch(() => undefined));

  beforeAll(async () => {
    await lab.up();
    for (const host of HOSTS) await lab.loadImage(host, busyboxImage());
    await cluster.form();
    const service = {
      image: BUSYBOX_IMAGE,
      // It answers each request file, and notes what it was started with.
      command: [
        'sh',
        '-c',
        'cat /settings >/work/started; while sleep 0.05; do mv /work/request /work/answer; done 2>&-',
      ],
      stop_signal: 'SIGKILL',
      restart: 'always',
      volumes: ['./dist:/www', './work:/work', './settings:/settings', './db:/db'],
      deploy: { placement: { constraints: ['node.hostname != node1'] } },
      // Only a replicated volume can be edited while its service is stopped.
      'x-task-org': { replication: 'sync' },
    };
    await sh(`echo '${JSON.stringify({ services: { app: service } })}' >compose.yaml
      mkdir dist work db; echo 1 >dist/index; echo 1 >dist/withdrawn; echo first >settings; task-org up -d --wait`);
  }, 300_000);
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('carries changes both ways without a command', async () => {
    await sh('echo hello >work/request');
    await eventually('grep -x hello work/answer; test ! -e work/request');
  });

  it('has an edit in the container before exec, and its output in the folder afterwards', async () => {
    const script =
      "sed -i s/first/second/ settings; task-org compose exec -T app sh -c 'cp /settings /work/dump'; cat work/dump";
    expect(await sh(script)).toBe('second\n');
  });

  it("delivers a rebuilt folder, and keeps the application's file", async () => {
    await inApp('echo photo >/www/upload');
    await sh('rm -rf dist; mkdir dist; echo 2 >dist/index; task-org up -d --wait');
    expect(await inApp('grep -r . /www | sort')).toBe('/www/index:2\n/www/upload:photo\n');
    await sh('rm -rf dist; task-org up -d');
    expect(await sh('cat dist/index dist/upload')).toBe('2\nphoto\n');
  });

  it('makes a folder a mount once it has a database', async () => {
    await inApp('echo 18 >/db/PG_VERSION');
    await eventually('grep " $PWD/db " /proc/self/mountinfo; grep -x 18 db/PG_VERSION');
  });

  it('starts a stopped service with the edits made meanwhile', async () => {
    const said = await sh('task-org compose stop 2>&1; echo third >settings; task-org compose start 2>&1');
    expect(said).not.toContain('does not agree');
    await eventually('grep -x third work/started');
    await sh('task-org down; echo fourth >settings; task-org up -d --wait');
    await eventually('grep -x fourth work/started');
  });

  it.each([
    ['failed', 'task-org up -d --wait || true', 'false'],
    [
      'interrupted',
      "touch said; task-org up -d --wait >said 2>&1 & until grep -q 'other:' said; do sleep 0.05; done; kill $(pgrep -P $! || echo $!)",
      'sleep 999',
    ],
    ['unstarted', 'task-org up --no-start; echo 17 >db/PG_VERSION; task-org compose start app', 'true'],
  ])('keeps the folders of an up that is %s', async (name, up, command) => {
    const services = {
      app: {
        image: BUSYBOX_IMAGE,
        command: ['sh', '-c', 'echo written >/small/a; echo 18 >/db/PG_VERSION; sleep 999'],
        stop_signal: 'SIGKILL',
        volumes: ['./small:/small', './db:/db'],
      },
      other: { image: BUSYBOX_IMAGE, command, stop_signal: 'SIGKILL', healthcheck: { test: 'false', interval: '1m' } },
    };
    await sh(`mkdir ../${name}; cd ../${name}; echo '${JSON.stringify({ services })}' >compose.yaml; ${up}`);
    await eventually(`cd ../${name}; grep -x written small/a; grep -x 18 db/PG_VERSION`);
    await sh(`task-org compose -p ${name} down -v -y`);
  });

  it('goes on after a failover, and delivers the edits made during it', async () => {
    const [, host] = /node(\d)/.exec(await sh('task-org ps | grep site-app')) ?? [];
    await lab.kill(Number(host));
    await sh('echo again >work/request');
    await eventually('grep -x again work/answer');
    expect(await sh('find . -name "*conflict*"; cat dist/index work/dump')).toBe('2\nsecond\n');
  });
});
