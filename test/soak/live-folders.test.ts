import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { HOSTS } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Compose projects with live folders on host 1. The tests build on each other.

const WAIT_MS = 90_000;
const WATCHER = fileURLToPath(new URL('../fixtures/inbox-watcher.c', import.meta.url));
const NEEDS = ['soak', 'lab', 'volumes', 'program:cc', 'program:docker-compose'] as const;

describe.skipIf(lacks(...NEEDS))('live folders of a project', { timeout: 300_000 }, () => {
  const prefix = 'tolive';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.187.0.0/24', docker: true });
  const cluster = new OurCluster(lab, HOSTS);
  const app = new ExampleApp(lab);
  let project = 'papers';
  const sh = (lines: string): Promise<string> =>
    app.script(1, `mkdir -p ${project}; cd ${project}\n${lines}`, lab.homeInside);
  const eventually = (lines: string): Promise<string> =>
    until(lines, WAIT_MS, () => sh(`${lines}; echo`).catch(() => undefined));
  const define = (fields: object): Promise<string> => {
    const service = {
      image: BUSYBOX_IMAGE,
      command: 'sleep 9999',
      stop_signal: 'SIGKILL',
      restart: 'always',
      ...fields,
    };
    return sh(`echo '${JSON.stringify({ services: { app: service } })}' >compose.yaml`);
  };
  /** Only the application's user can read what is dropped. */
  const passThrough = async (name: string): Promise<void> => {
    await eventually('ls inbox; rm outbox/.ready');
    await sh(`cd inbox; umask 77; echo ${name} | setpriv --reuid 33 --regid 33 --clear-groups tee ${name}`);
    await eventually(`grep -x ${name} outbox/${name}`);
  };

  beforeAll(async () => {
    await lab.up();
    for (const host of HOSTS) await lab.loadImage(host, busyboxImage());
    await cluster.form();
  }, 300_000);
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('delivers what the folders had, and then each file with an inotify event, to another machine', async () => {
    await define({
      command: '/tools/watcher',
      user: '33:33',
      volumes: ['./inbox:/inbox', './outbox:/outbox', './tools:/tools:ro'],
      deploy: { placement: { constraints: ['node.hostname != node1'] } },
      'x-task-org': { replication: 'sync', mounts: { '/inbox': 'live', '/outbox': 'live' } },
    });
    await sh(`mkdir tools; mkdir -m 777 inbox outbox; echo old >outbox/old; cc -static -o tools/watcher ${WATCHER}`);
    // The project must outlast the power cut of its host.
    await sh('sync . .. compose.yaml tools tools/watcher');
    await sh('task-org up -d --wait');
    await passThrough('first');
    expect(await sh('cat outbox/old')).toBe('old\n');
  });

  it('is not merged into itself by up or restart', async () => {
    expect(await sh('task-org up -d')).toContain('papers-app unchanged');
    expect(await sh('task-org compose restart')).not.toContain('uploaded');
    await passThrough('first');
    await expect(sh('task-org up -d --use-project outbox')).rejects.toThrow('has no files of its own');
    await expect(sh('task-org compose -p copy up -d')).rejects.toThrow('it shows papers-app:/inbox');
    const outer = { services: { app: { image: BUSYBOX_IMAGE, volumes: ['.:/all'] } } };
    await expect(sh(`echo '${JSON.stringify(outer)}' | task-org compose -p all -f - up -d`)).rejects.toThrow(
      'the live folder',
    );
  });

  it('holds a write back while the container is frozen', async () => {
    const { host } = (await lab.findRunning([2, 3], 'papers-app'))[0] ?? expect.unreachable();
    const docker = (words: string) => app.script(host, `docker ${words} $(docker ps -qf name=papers-app)`, '/');
    await docker('pause');
    const write = sh('echo x >outbox/.held').then(() => 'written');
    try {
      expect(await Promise.race([write, delay(2000, 'waiting')])).toBe('waiting');
    } finally {
      await docker('unpause');
    }
    expect(await write).toBe('written');
  });

  it('keeps a closed file through a power cut of the task, and of the folder', async () => {
    const { host } = (await lab.findRunning([2, 3], 'papers-app'))[0] ?? expect.unreachable();
    await eventually('task-org volume ls | grep "in sync 2/2"');
    await sh('echo last >outbox/last');
    cluster.fleet.setReachable([host], false);
    await lab.kill(host);
    await passThrough('second');
    expect(await sh('cat outbox/last')).toBe('last\n');
    await cluster.restore(host);
    cluster.fleet.setReachable([1], false);
    await lab.kill(1);
    await lab.start(1);
    expect(await sh('ls inbox')).toBe('task-org-not-mounted.txt\n');
    await cluster.revivePeer(1);
    await eventually('grep second outbox/second');
  });

  it('has its files after down, and after up', async () => {
    await sh('task-org down');
    expect(await sh('cat outbox/last')).toBe('last\n');
    await sh('task-org up -d --wait');
    await passThrough('third');
    expect(await sh('ls outbox')).toBe('first\nlast\nold\nsecond\nthird\n');
  });

  it('keeps aside what arrived while it was unmounted, and deletes nothing', async () => {
    const said = await sh('task-org volume unmount outbox; echo new >outbox/new; task-org up -d --wait');
    expect(said).toContain("were not added to the cluster's: new;");
    await sh('cp outbox.before-live-*/new outbox');
    expect(await sh('ls outbox')).toBe('first\nlast\nnew\nold\nsecond\nthird\n');
    expect(await sh(`task-org compose -p ${project} down -v --yes; rm -r inbox outbox`)).toContain(
      'its files were deleted',
    );
  });

  it('imports an absolute path, and mounts it in its place', async () => {
    project = 'absolute';
    const path = `${lab.homeInside}/scans`;
    await define({ volumes: [`${path}:/scans`], 'x-task-org': { mounts: { '/scans': 'live' } } });
    await sh(`mkdir ${path}; echo a >${path}/a; task-org allow ${path}`);
    expect(await sh('task-org up -d --wait')).not.toContain('warning');
    expect(await sh(`echo b >${path}/b; task-org up -d; task-org exec absolute-app cat /scans/a /scans/b`)).toMatch(
      /unchanged\n.*a\nb\n$/s,
    );
    await sh(`task-org compose -p ${project} down -v --yes`);
  });

  it('is offered by adopt, stays live with a plain up, and is an ordinary folder after eject', async () => {
    project = 'adopted';
    await define({ volumes: ['./consume:/consume'] });
    await sh('mkdir consume; echo a >consume/a; docker compose up -d');
    expect(await sh('task-org adopt --dry-run')).toContain('./consume: goes on showing the present files');
    await sh('task-org adopt --yes --storage app:/consume=live; echo b >consume/b');
    expect(await sh('task-org exec adopted-app cat /consume/a /consume/b')).toBe('a\nb\n');
    expect(await sh('task-org up -d')).not.toContain('warning');
    await sh(
      'task-org backup now adopted-app; task-org adopt --remove-originals --yes; task-org volume unmount consume; task-org up -d; echo c >consume/c',
    );
    expect(await sh('task-org eject --yes')).toContain(`write ${lab.homeInside}/adopted/consume`);
    expect(await sh('echo d >consume/d; docker compose exec -T app ls /consume')).toBe('a\nb\nc\nd\n');
  });

  it('is live again after the next adopt, unless it gets another kind', async () => {
    expect(await sh('task-org adopt --dry-run --storage app:/consume=replicated')).not.toContain('live, as you chose');
    await sh('task-org adopt --yes; echo e >consume/e');
    expect(await sh('task-org exec adopted-app ls /consume')).toBe('a\nb\nc\nd\ne\n');
    await sh(`task-org compose -p ${project} down -v --yes`);
  });

  it('can be mounted for another task while its own is gone, and is released by uninstall', async () => {
    project = 'renamed';
    await define({ volumes: ['./in:/in'], 'x-task-org': { mounts: { '/in': 'live' } } });
    await sh('task-org allow $PWD/in; task-org up -d; echo a >in/a; task-org down; sed -i s/app/web/ compose.yaml');
    expect(await sh('task-org up -d; cat in/a')).toMatch(/\na\n$/);
    expect(await sh('task-org volume mounts')).toContain('renamed-web:/in');
    await sh('task-org uninstall --yes; echo b >in/b; rm -r in');
  });
});
