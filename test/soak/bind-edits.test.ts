import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { launchPeer, peerDataDir } from '#chaos/scenario/host-peer.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { apiSocket, peerCommand } from '#chaos/scenario/peer-command.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const HOSTS = [1, 2, 3];
const TEST_MS = 120_000;
const SOON = { timeout: 30_000, interval: 200 };
let lab: HostLab;
let fleet: Fleet;

/** Runs a script in the host's clone of the project, with `task_org` as a function. Returns all output. */
function on(host: number, script: string): Promise<string> {
  const dataDir = join(lab.homeInside, 'task-org');
  const [node = '', peer = ''] = peerCommand({ dataDir, name: `node${host}`, witness: false });
  const program = `task_org() { ${node} ${join(dirname(peer), 'task-org.js')} --data-dir ${dataDir} "$@" </dev/null; }`;
  const project = join(lab.homeInside, 'site');
  return lab.run(host, [
    'sh',
    '-c',
    `${program}; mkdir -p ${project}; cd ${project}; { ${script}; } 2>&1 || echo FAILED`,
  ]);
}

const service = (...constraints: string[]) => ({
  image: BUSYBOX_IMAGE,
  command: 'sleep 999',
  stop_signal: 'SIGKILL',
  volumes: ['./conf:/conf:ro', './users:/users:ro'],
  deploy: { placement: { constraints } },
});
const web = service('node.name==node2');
const app = {
  ...service(),
  command: ['sh', '-c', 'trap "cat /users >/data/read" HUP; while :; do sleep 0.1; done'],
  volumes: [...web.volumes, 'data:/data'],
};
const clone = (users: string): string =>
  `echo '${JSON.stringify({ services: { web, app }, volumes: { data: {} } })}' >compose.yaml; mkdir -p conf/sub; echo 1 | tee conf/a conf/b conf/sub/c; echo ${users} >users`;

/** Through the engine, since `task-org exec` would deliver the edits first. */
const inWeb = (script: string) =>
  on(2, `docker exec $(docker ps -q --filter label=org.task-org.name=site-web) sh -c '${script}'`);
const webRun = () =>
  on(2, `docker inspect -f '{{.Id}} {{.State.StartedAt}}' $(docker ps -q --filter label=org.task-org.name=site-web)`);
const untilWebHas = (path: string, text: string) => expect.poll(() => inWeb(`cat ${path}`), SOON).toBe(text);

describe.skipIf(lacks('soak', 'lab', 'program:docker-compose'))(
  'saved edits of read-only binds',
  { timeout: TEST_MS },
  () => {
    beforeAll(async () => {
      const dir = join(tmpdir(), 'toedt');
      lab = createHostLab({ hosts: HOSTS.length, dir, prefix: 'toedt', subnet: '10.137.211.0/24', docker: true });
      fleet = new Fleet({
        socketPath: (node) => apiSocket(peerDataDir(lab, node)),
        launch: async (node, options) => void (await launchPeer(lab, node, options)),
      });
      await lab.up();
      await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
      await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
      expect(await on(1, `${clone('one')}; task_org up -d --wait`)).not.toContain('FAILED');
    }, TEST_MS);
    afterAll(async () => {
      fleet.close();
      await lab.down();
    }, TEST_MS);

    it('reach a replica on another machine in place, without a restart or a revision', async () => {
      const before = [
        await webRun(),
        await inWeb('stat -c %i /conf /conf/sub /users'),
        await on(1, 'task_org history site-web | wc -l'),
      ];
      await on(1, 'sed -i s/one/two/ users; echo 2 >conf/sub/c; rm conf/b');
      await untilWebHas('/users /conf/sub/c', 'two\n2\n');
      await expect.poll(() => inWeb('ls /conf'), SOON).toBe('a\nsub\n');
      expect([
        await webRun(),
        await inWeb('stat -c %i /conf /conf/sub /users'),
        await on(1, 'task_org history site-web | wc -l'),
      ]).toEqual(before);
    });

    it('cause the inotify events of a write', async () => {
      const pid = await on(
        2,
        `docker inspect -f '{{.State.Pid}}' $(docker ps -q --filter label=org.task-org.name=site-web)`,
      );
      const watch = `fs.watch('/proc/${pid.trim()}/root/conf', (event, name) => event === 'change' && process.exit(console.log(name)))`;
      const events = lab.run(2, ['timeout', '20', process.execPath, '-e', watch]);
      const edits = setInterval(() => void on(1, 'date +%N >conf/a'), 1000);
      expect(await events.finally(() => clearInterval(edits))).toBe('a\n');
    });

    it('are delivered before exec, a signal and a one-off command, also if another peer is asked', async () => {
      expect(await on(1, 'echo three >users; task_org compose exec -T web cat /users')).toBe('three\n');
      await on(1, 'echo four >users; task_org compose kill -s HUP app');
      await expect.poll(() => on(3, 'task_org exec site-app cat /data/read'), SOON).toBe('four\n');
      await on(1, 'echo five >users');
      expect(await on(3, 'task_org exec site-web cat /users')).toBe('five\n');
      expect(await on(1, 'echo six >users; task_org compose run --rm -T --no-deps web cat /users')).toContain('six\n');
    });

    it('are withheld if the folder is emptied, which status and exec say', async () => {
      await on(1, 'mv conf built; mkdir conf');
      expect(await on(1, 'task_org compose exec -T web ls /conf')).toMatch(/conf is not delivered.*\na\nsub\n$/);
      await expect.poll(() => on(3, 'task_org status'), SOON).toMatch(/conf is not delivered to site/);
      await on(1, 'echo rebuilt >built/a; cp -r built/. conf; rm -r built');
      await untilWebHas('/conf/a', 'rebuilt\n');
    });

    it('make the next up restart the services once, and a rollback lasts until the next edit', async () => {
      const before = await webRun();
      expect(await on(1, 'task_org up -d --wait')).not.toContain('FAILED');
      const after = await webRun();
      expect(after).not.toBe(before);
      await on(1, 'task_org up -d --wait');
      expect(await webRun()).toBe(after);
      await on(1, 'task_org rollback site-web; task_org rollback site-app');
      await untilWebHas('/users', 'one\n');
      expect(await on(1, 'touch users; task_org exec site-web cat /users')).toBe('one\n');
      await on(1, 'echo seven >users');
      await untilWebHas('/users', 'seven\n');
      await on(1, 'task_org compose -p site checkout ../out');
      expect(await on(1, 'cat ../out/users')).toBe('seven\n');
    });

    it('are undone by the command in the event', async () => {
      const [, undo = ''] =
        [...(await on(1, 'task_org events')).matchAll(/to undo: task-org (.*site-users-\w+ \w+)/g)][0] ?? [];
      expect(await on(1, `task_org ${undo}`)).not.toContain('FAILED');
      await untilWebHas('/users', 'one\n');
    });

    it('reach a project that was adopted', async () => {
      const services = { mail: { ...service(), deploy: {}, volumes: ['$PWD/aliases:/aliases:ro'] } };
      const adopt = `mkdir ../post; cd ../post; echo one >aliases; echo '${JSON.stringify({ services })}' >compose.yaml; docker-compose up -d && task_org adopt --yes post`;
      expect(await on(1, adopt)).not.toContain('FAILED');
      expect(await on(1, 'echo two >../post/aliases; task_org exec post-mail cat /aliases')).toBe('two\n');
    });

    it('come from the clone of the last up, and outlive its machine', async () => {
      expect(await on(3, `${clone('other')}; task_org up -d --wait --yes`)).not.toContain('FAILED');
      await untilWebHas('/users', 'other\n');
      expect(await on(1, 'echo stale >users; task_org exec site-web cat /users')).toBe('other\n');
      expect(await on(3, 'echo eight >users; task_org exec site-web cat /users')).toBe('eight\n');
      await lab.kill(3);
      await expect.poll(() => on(1, 'task_org status'), SOON).toMatch(/2 alive/);
      // The new replica begins with an empty volume.
      expect(await on(1, 'task_org scale site-web=2')).not.toContain('FAILED');
      await expect.poll(() => on(2, 'task_org exec --slot 1 site-web cat /users'), SOON).toBe('eight\n');
    });

    it('are delivered if they were saved while the peer was down', async () => {
      await lab.start(3);
      await on(3, 'echo nine >users');
      await fleet.restart(3);
      await expect.poll(() => on(2, 'task_org exec --slot 1 site-web cat /users'), SOON).toBe('nine\n');
    });
  },
);
