import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { launchPeer } from '#chaos/scenario/host-peer.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';

// A task appends a line to a file of its container before each event. The tests build on each other. The peer cannot reach the
// layers of the vfs driver.

const HOSTS = [1, 2, 3];
const WAIT_MS = 90_000;
const POLL = { timeout: WAIT_MS, interval: 500 };
const IDLE = `'trap "sleep 1; exit 0" TERM; sleep 9999 & wait'`;
const ROWS = '/srv/data/rows';

const DRIVERS = ['overlay2', 'vfs'] as const;

describe.skipIf(lacks('soak', 'lab')).each(DRIVERS)("a container's own files on %s", { timeout: 300_000 }, (driver) => {
  const prefix = 'toown';
  const lab = createHostLab({
    hosts: 3,
    dir: join(tmpdir(), prefix),
    prefix,
    subnet: '10.219.0.0/24',
    docker: true,
    imageStore: driver,
  });
  const cluster = new OurCluster(lab, HOSTS);
  const app = new ExampleApp(lab);
  const written: string[] = [];
  let place = { host: 0, id: '' };

  const sh = async (host: number, lines: string): Promise<string> =>
    (await app.script(host, lines, lab.homeInside)).trim();
  const inside = (script: string): Promise<string> => sh(place.host, `docker exec ${place.id} sh -c '${script}'`);
  const otherHost = (): number => (place.host % 3) + 1;
  const names = (host: number): Promise<string> => sh(host, 'docker ps -a --format {{.Names}}');

  /** Waits until the task runs in another container than before. */
  async function untilReplaced(hosts = HOSTS): Promise<void> {
    place = await until('a new container runs', WAIT_MS, async () => {
      for (const host of hosts) {
        const id = await sh(host, 'docker ps -q -f name=taskorg-app -f status=running');
        if (id !== '' && id !== place.id) return { host, id };
      }
      return undefined;
    });
  }

  async function expectKeptThrough(name: string, event: () => Promise<unknown>, hosts = HOSTS): Promise<void> {
    await inside(`echo ${name} >>${ROWS}; sync`);
    written.push(name);
    await event();
    await untilReplaced(hosts);
    expect((await inside(`cat ${ROWS}`)).split('\n')).toEqual(written);
    expect(await inside('stat -c %u:%a /srv/data; cat /tmp/note')).toBe('7:750\nnote');
    if (driver === 'overlay2') await inside('test ! -e /bin/wget');
  }

  async function shutDown(host: number): Promise<void> {
    const program = [process.execPath, peerProgram(), '--data-dir', join(lab.homeInside, 'task-org')];
    await lab.run(host, [...program, '--shutdown'], { timeoutMs: WAIT_MS });
    await lab.flush(host);
    await lab.kill(host);
  }

  beforeAll(async () => {
    await lab.up();
    await Promise.all([...HOSTS.map((host) => lab.loadImage(host, busyboxImage())), cluster.form()]);
    await sh(1, `task-org run --name app --restart always ${BUSYBOX_IMAGE} sh -c ${IDLE}`);
    await untilReplaced();
    await inside('mkdir -p /tmp /srv; mkdir -m 750 /srv/data; chown 7 /srv/data; echo note >/tmp/note; rm /bin/wget');
  }, 300_000);
  afterEach(async ({ task }) => {
    const host = HOSTS.find((one) => lab.isUp(one)) ?? 1;
    if (task.result?.state === 'fail') process.stdout.write(await sh(host, 'task-org why app || true'));
  });
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('stay through a restart, a crash, a stop and a restart of the engine', async () => {
    // The engine's list of changes does not tell an empty directory from a file.
    if (driver === 'overlay2') expect(await sh(1, 'task-org status')).toContain('No problem found');
    await expectKeptThrough('restart', () => sh(1, 'task-org restart app'));
    await expectKeptThrough('crash', () => sh(place.host, `docker kill ${place.id}`));
    await expectKeptThrough('stop', () => sh(1, 'task-org stop app; task-org start app'));
    await expectKeptThrough('engine', async () => {
      await lab.dockerd(place.host, 'stop');
      await lab.dockerd(place.host, 'start');
    });
  });

  it('are named by status and what-if on another machine', async () => {
    await expect.poll(() => sh(otherHost(), 'task-org status || true'), POLL).toContain('/srv/data');
    expect(await sh(otherHost(), `task-org what-if ${nodeName(place.host)}`)).toContain('/srv/data');
  });

  it('go along in a move, also back again and while the task is stopped, and leave no container behind', async () => {
    const first = place.host;
    await expectKeptThrough('migrate', () => sh(1, 'task-org migrate app --timeout 40'));
    await expectKeptThrough('back', () => sh(1, `task-org migrate app --to ${nodeName(first)}`));
    await expectKeptThrough('drain', () =>
      sh(1, `task-org stop app; task-org node drain ${nodeName(first)}; task-org start app`),
    );
    expect(place.host).not.toBe(first);
    await sh(1, `task-org node undrain ${nodeName(first)}`);
    for (const host of HOSTS.filter((one) => one !== place.host)) await expect.poll(() => names(host), POLL).toBe('');
  });

  it('go along when their machine shuts down', async () => {
    const { host } = place;
    const others = HOSTS.filter((one) => one !== host);
    await expectKeptThrough('shutdown', () => shutDown(host), others);
    await cluster.restore(host);
    await expect.poll(() => names(host), POLL).toBe('');
  });

  it('go along when all machines shut down at once, and the others return first', async () => {
    const { host } = place;
    const others = HOSTS.filter((one) => one !== host);
    await expect.poll(() => sh(host, 'task-org cluster status'), POLL).toContain('3 of 3 voters');
    const restartOthers = async (): Promise<void> => {
      await Promise.all(HOSTS.map(shutDown));
      for (const one of others) {
        await lab.start(one);
        await launchPeer(lab, one, { witness: false });
      }
    };
    await expectKeptThrough('all', restartOthers, others);
    await cluster.restore(host);
    await expect.poll(() => names(host), POLL).toBe('');
  });

  it('stay through a conversion to replicated volumes and back, and go along in between', async () => {
    const rows = 'task-org exec db cat /rows';
    await sh(1, `task-org run --name db -v state:/state --replication none ${BUSYBOX_IMAGE} sh -c ${IDLE}`);
    await expect.poll(() => sh(1, "task-org exec db sh -c 'echo row | tee /rows'"), POLL).toBe('row');
    for (const command of ['volume convert db --to sync', 'migrate db', 'volume convert db --to none']) {
      await sh(1, `task-org ${command}`);
      await expect.poll(() => sh(1, rows), POLL).toBe('row');
    }
    await sh(1, 'task-org rm -f db');
  });

  it('come back as a branch after a failover, and are not mixed into the next container there', async () => {
    const { host } = place;
    await lab.flush(host);
    await lab.kill(host);
    await untilReplaced(HOSTS.filter((one) => one !== host));
    await cluster.restore(host);
    const branch = await until('status names the branch', WAIT_MS, async () =>
      /taskorg-branch-[\w.-]+/.exec(await sh(host, 'task-org status || true'))?.at(0),
    );
    await sh(host, `task-org migrate app --to ${nodeName(host)}`);
    await untilReplaced();
    expect(await inside(`test ! -e ${ROWS} && echo none`)).toBe('none');
    expect((await sh(host, `docker export ${branch} | tar -xO ${ROWS.slice(1)}`)).split('\n')).toEqual(written);
  });
});

describe.skipIf(lacks('soak', 'lab'))('a machine that cannot take the files', { timeout: 300_000 }, () => {
  const prefix = 'toownmix';
  const lab = createHostLab({
    hosts: 2,
    dir: join(tmpdir(), prefix),
    prefix,
    subnet: '10.219.1.0/24',
    docker: true,
    imageStore: (host) => (host === 1 ? 'overlay2' : 'vfs'),
  });
  const cluster = new OurCluster(lab, [1, 2]);
  const sh = async (lines: string): Promise<string> =>
    (await new ExampleApp(lab).script(1, lines, lab.homeInside)).trim();
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('sends the task back to them', async () => {
    await lab.up();
    await Promise.all([lab.loadImage(1, busyboxImage()), lab.loadImage(2, busyboxImage()), cluster.form()]);
    await sh(`task-org node drain ${nodeName(2)}; task-org run --name app ${BUSYBOX_IMAGE} sh -c ${IDLE}`);
    await expect.poll(() => sh("task-org exec app sh -c 'echo row | tee /rows'"), POLL).toBe('row');
    const running = 'docker ps -q -f name=taskorg-app';
    const first = await sh(running);
    await sh(`task-org node undrain ${nodeName(2)}`);
    await expect(sh('task-org migrate app --timeout 20')).rejects.toThrow();
    await expect.poll(async () => ['', first].includes(await sh(running)), POLL).toBe(false);
    await expect.poll(() => sh('task-org exec app cat /rows'), POLL).toBe('row');
  });
});
