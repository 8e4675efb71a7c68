import { mkdirSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it, vi } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import type { ExportView } from '#features/data/export/view.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { RELEASES, releaseDist } from '#test/fixtures/releases.ts';
import { rebootAllHosts } from '#test/fixtures/skip-releases.ts';

// Release 0.5.0 adopts a Compose project from Docker, with a live folder, and rotates the cluster's keys. All machines are then upgraded
// and rebooted. A client on a fourth host writes from before the adoption until after the eject, and its record judges the data.
// Each test continues from the one before.

const [HOME, OTHER, CLIENT] = [1, 2, 4];
const [APP_PORT, NOTES_PORT] = [8000, 8001];
const [RELEASED, CURRENT] = [releaseDist('0.5.0'), dirname(peerProgram())];
const NEEDS = ['soak', 'release', 'lab', 'volumes', 'live-folders', 'program:docker-compose', 'program:curl'] as const;

/** `/cgi-bin/add?ROW` acknowledges a row once it is flushed. The container's other files are served under their paths. */
const SERVER = `mkdir -p /cgi-bin
cat >/cgi-bin/add <<'END'
#!/bin/sh
printf '\\n%s\\n' $QUERY_STRING >>/data/rows && sync /data/rows /data && printf '\\r\\nok %s\\n' $QUERY_STRING
END
chmod +x /cgi-bin/add
trap exit TERM
httpd -f -h / & wait`;
const COMPOSE_FILE = `# This comment is stored too.
x-server: &server
  image: ${BUSYBOX_IMAGE}
  command: ${JSON.stringify(['sh', '-c', SERVER.replaceAll('$', '$$$$')])}
  restart: always
services:
  app:
    <<: *server
    ports: ['${APP_PORT}:80']
    volumes: ['data:/data', './inbox:/inbox', './conf:/conf:ro']
    secrets: [password]
  notes:
    <<: *server
    ports: ['${NOTES_PORT}:80']
    volumes: ['notes:/data']
    environment: [EDITION]
volumes: { data: {}, notes: {} }
secrets: { password: { file: password } }`;

const eventually = <T>(check: () => Promise<T>): Promise<T> => vi.waitFor(check, { timeout: 120_000, interval: 500 });

describe.skipIf(lacks(...NEEDS))('a project that 0.5.0 adopted', { timeout: 600_000 }, () => {
  const prefix = 'toadup';
  const dir = join(tmpdir(), prefix);
  const lab = createHostLab({ hosts: CLIENT, dir, prefix, subnet: '10.183.0.0/24', docker: true });
  const app = new ExampleApp(lab);
  const dataDir = join(lab.homeInside, 'task-org');
  const peers = new Map<number, HostProcess>();
  let peerDist = RELEASED;
  const fleet = new Fleet({
    socketPath: (node) => apiSocket(peerDataDir(lab, node)),
    launch: async (node, options) => {
      mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
      const command = peerCommand({ dataDir, name: nodeName(node), ...options });
      peers.set(node, await lab.spawn(node, 'peer', command.with(1, join(peerDist, 'task-org-peer.js'))));
    },
  });
  let writer: HostProcess;
  /** The files that were put into the live folder. Each holds its own name. */
  const dropped: string[] = [];
  let backupBeforeRotation: string;
  let revisionBeforeRotation: number | undefined;
  let dataKeys: readonly string[];

  /** Runs lines in `folder` of `host`, with the command line of that build. */
  function sh(dist: string, lines: string, host = HOME, folder = 'shop'): Promise<string> {
    const client = `task-org() { ${process.execPath} ${join(dist, 'task-org.js')} --data-dir ${dataDir} "$@"; }`;
    return app.script(host, `${client}; mkdir -p ${folder}; cd ${folder}\n${lines}`, lab.homeInside);
  }
  const get = (port: number, path: string): Promise<string> =>
    lab.run(CLIENT, ['curl', '-fsS', '--noproxy', '*', '-m', '10', `http://${lab.address(HOME)}:${port}/${path}`]);
  const rows = async (port: number): Promise<string[]> =>
    (await eventually(() => get(port, 'data/rows'))).split('\n').filter(Boolean);
  const acknowledged = (): string[] => readFileSync(writer.logFile, 'utf8').match(/(?<=^ok )\d+(?=\n)/gm) ?? [];
  const version = async (): Promise<number> => (await fleet.client(HOME).cluster()).version.current;
  const keysAt = async (host: number) => (await fleet.client(host).request<ExportView>('GET', '/v1/export')).dataKeys;

  async function addNote(note: string): Promise<void> {
    await rows(NOTES_PORT);
    expect(await get(NOTES_PORT, `cgi-bin/add?${note}`)).toBe(`ok ${note}\n`);
  }

  /** The application takes new writes, and has every row that it ever acknowledged. */
  async function expectRows(): Promise<void> {
    const before = acknowledged().length;
    await eventually(async () => expect(acknowledged().length).toBeGreaterThan(before + 3));
    const written = acknowledged();
    const stored = new Set(await rows(APP_PORT));
    expect(written.filter((row) => !stored.has(row))).toEqual([]);
  }

  /** Puts a new file into the folder. The application must serve it and all earlier ones, and the folder must list them. */
  async function expectFolder(name: string): Promise<void> {
    await eventually(() => sh(CURRENT, `echo ${name} >inbox/${name}; sync inbox/${name}`));
    dropped.push(name);
    for (const one of dropped) expect(await eventually(() => get(APP_PORT, `inbox/${one}`))).toBe(`${one}\n`);
    expect(await sh(CURRENT, 'cat inbox/*')).toBe(`${dropped.toSorted().join('\n')}\n`);
  }

  async function expectDeliveredFiles(): Promise<void> {
    expect(await get(APP_PORT, 'run/secrets/password')).toBe('hunter2\n');
    expect(await get(APP_PORT, 'conf/site')).toBe('shipped\n');
  }

  /** Waits until the task's copies are in sync, and returns the host of the primary. */
  const inSync = (task: string): Promise<number> =>
    eventually(async () => {
      const { replication } = (await fleet.request<TaskView>('GET', `/v1/tasks/${task}`)).slots[0] ?? {};
      expect(replication).toMatchObject({ state: 'in-sync' });
      return HOSTS.findIndex((host) => nodeName(host) === replication?.primary) + 1;
    });

  /** Asked of the engines. */
  async function startedContainers(): Promise<string[]> {
    const script = `docker ps -qf name=shop- | xargs -r docker inspect -f '{{.Id}} {{.State.StartedAt}}'`;
    const lists = await Promise.all(HOSTS.map((host) => lab.run(host, ['sh', '-c', script])));
    return lists.flatMap((list) => list.split('\n').filter(Boolean)).sort();
  }

  beforeAll(async () => {
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
    await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  }, 400_000);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    const lines = 'task-org ps -a; task-org status; task-org volume mounts; docker ps -a';
    report(await sh(peerDist, `set +e; ${lines}; true`).catch(String));
  });
  afterAll(async () => {
    fleet.close();
    await lab.down();
  });

  it('is adopted by the release, which then rotates the keys', async () => {
    await eventually(async () => expect(await version()).toBe(RELEASES['0.5.0']));
    await sh(
      RELEASED,
      `cat >compose.yaml <<'FILE'\n${COMPOSE_FILE}\nFILE
      mkdir inbox conf; echo shipped >conf/site; echo hunter2 >password; echo EDITION=first >.env; docker compose up -d`,
    );
    const urls = HOSTS.map((host) => `http://${lab.address(host)}:${APP_PORT}/cgi-bin/add`);
    const loop = `while :; do for url; do n=$((n+1)); curl -fs --noproxy '*' -m 3 $url?$n; sleep 0.3; done; done`;
    writer = await lab.spawn(CLIENT, 'writer', ['sh', '-c', loop, 'sh', ...urls]);
    await eventually(() => get(NOTES_PORT, 'etc/hostname'));
    await get(NOTES_PORT, 'cgi-bin/add?under-docker');
    await expectRows();
    await expectFolder('under-docker');

    await sh(RELEASED, 'task-org adopt --yes --storage app:/inbox=live');
    // Away from its folder, so that two machines store the state of the live folder.
    await inSync('shop-app');
    await sh(RELEASED, `task-org migrate shop-app --to ${nodeName(OTHER)}`);
    await addNote('before-rotation');
    await sh(RELEASED, 'task-org backup now shop-notes');
    const backups = (await sh(RELEASED, 'task-org backup ls shop-notes --format json')).trim().split('\n');
    backupBeforeRotation = backups.map((line) => JSON.parse(line)).find(({ pinned }) => pinned).id;
    const revisions = await fleet.request<{ items: { revision: number }[] }>('GET', '/v1/stacks/shop/revisions');
    revisionBeforeRotation = revisions.items[0]?.revision;

    await sh(RELEASED, 'task-org cluster rotate-keys --yes; echo EDITION=second >.env; task-org up -d --wait');
    dataKeys = await keysAt(HOME);
    expect(dataKeys).toHaveLength(2);
    await addNote('after-rotation');
    await expectRows();
    await expectFolder('released');
  });

  it('keeps its rows, its keys and its live folder through the upgrade', async () => {
    for (const task of ['shop-app', 'shop-notes']) await inSync(task);
    peerDist = CURRENT;
    await rebootAllHosts(lab, fleet, peers);
    await expectRows();
    await expectFolder('upgraded');
    await eventually(async () => expect(await version()).toBe(RECORDS_VERSION));
    for (const host of HOSTS) expect(await keysAt(host)).toEqual(dataKeys);
    expect(await rows(NOTES_PORT)).toEqual(['under-docker', 'before-rotation', 'after-rotation']);
  });

  it('gets saved edits without an up, although the release has left no record of its folders', async () => {
    await eventually(() => lab.run(HOME, ['test', '-e', `${lab.homeInside}/task-org/bind-homes.json`]));
    for (const text of ['edited', 'shipped']) {
      await sh(CURRENT, `echo ${text} >conf/site`);
      await eventually(async () => expect(await get(APP_PORT, 'conf/site')).toBe(`${text}\n`));
    }
  });

  it('is not restarted by the next up', async () => {
    const containers = await startedContainers();
    expect(containers).toHaveLength(2);
    expect((await sh(CURRENT, 'task-org up -d')).match(/shop-\w+ unchanged/g)).toHaveLength(2);
    expect(await startedContainers()).toEqual(containers);
  });

  it('has its Compose files from before and after the rotation, on a machine that never had the project', async () => {
    for (const [edition, flags] of Object.entries({ first: `--revision ${revisionBeforeRotation}`, second: '' })) {
      await sh(CURRENT, `task-org compose -p shop checkout ${flags} ${edition}`, OTHER, '.');
      expect(await sh(CURRENT, 'cat compose.yaml .env password conf/site', OTHER, edition)).toBe(
        `${COMPOSE_FILE}\nEDITION=${edition}\nhunter2\nshipped\n`,
      );
    }
  });

  it('takes new backups, and restores the one from before the rotation', async () => {
    await sh(CURRENT, 'task-org backup now --stack shop');
    await sh(CURRENT, `task-org restore shop-notes --backup ${backupBeforeRotation} --yes`);
    expect(await rows(NOTES_PORT)).toEqual(['under-docker', 'before-rotation']);
    await addNote('restored');
  });

  it('fails over with every acknowledged row, its secret and its live folder', async () => {
    await inSync('shop-notes');
    if ((await inSync('shop-app')) !== OTHER) await sh(CURRENT, `task-org migrate shop-app --to ${nodeName(OTHER)}`);
    expect(await inSync('shop-app')).toBe(OTHER);
    fleet.setReachable([OTHER], false);
    await lab.kill(OTHER);
    await expectRows();
    await expectDeliveredFiles();
    await expectFolder('failed-over');
    await lab.start(OTHER);
    await fleet.restart(OTHER);
    await fleet.untilAlive(HOSTS.length);
  });

  it('is ejected to Docker with all that was written', async () => {
    await sh(CURRENT, 'task-org eject --yes --leave shop-app:/cgi-bin --leave shop-notes:/cgi-bin');
    const names = await Promise.all(HOSTS.map((host) => lab.runningContainers(host)));
    expect(names.map((list) => list.toSorted())).toEqual([['shop-app-1', 'shop-notes-1'], [], []]);
    await expectRows();
    await expectDeliveredFiles();
    await expectFolder('ejected');
    expect(await rows(NOTES_PORT)).toEqual(['under-docker', 'before-rotation', 'restored']);
    report(`${acknowledged().length} rows were acknowledged`);
  });
});
