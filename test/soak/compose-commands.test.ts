import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Daily Compose commands, typed on host 1 for containers on hosts 2 and 3. The tests build on each other.

const HOSTS = [1, 2, 3];
const IDLE = ['sh', '-c', 'trap "exit 0" TERM; sleep 9999 & wait'];
const project = (isCluster: boolean) => ({
  services: {
    db: {
      image: BUSYBOX_IMAGE,
      container_name: 'database',
      command: IDLE,
      user: '7:8',
      volumes: ['data:/data', 'fixed:/fixed:ro'],
      healthcheck: { test: ['CMD', 'true'], interval: '500ms', timeout: '2s', retries: 2 },
      ...(isCluster && { ports: ['8080:80'], 'x-task-org': { backup: '1s' } }),
    },
    ...(isCluster && {
      web: {
        build: '.',
        command: IDLE,
        deploy: { replicas: 2, placement: { constraints: ['node.hostname != node2'] } },
      },
    }),
  },
  volumes: { data: {}, fixed: {} },
});

/** Source and destination. `S` is a tree with a file `f`, a directory `d` and links; `D` is a fresh directory for each case. */
const COPIES = [
  ...['D', 'D/new', 'D/new/', 'D/file', 'D/to-dir', 'D/to-file', 'D/to-nothing', 'D/no/new'].map((to) => `S/f ${to}`),
  ...['D', 'D/new', 'D/new/', 'D/file'].map((to) => `S/d ${to}`),
  'S/d/ D',
  'S/d/. D',
  'S/d/. D/new',
  'S/to-f D',
  '-L S/to-f D',
  '-L S/to-d D/new',
  'S/to-d/. D',
  'S/f/ D',
  'S/missing D',
  '-a S/d D',
];
const trees = (root: string): string => `mkdir -p ${root}/S/d/e; cd ${root}/S
  echo 1 >f; echo 2 >"d/e/a b"; chmod 750 d; chmod 640 f; chown 5:6 f; ln -s f to-f; ln -s d to-d; ln -s /etc d/out
  for i in $(seq 0 ${COPIES.length - 1}); do mkdir -p ../$i/dir; chown 3:4 ../$i; (cd ../$i
    echo old >file; ln -s dir to-dir; ln -s file to-file; ln -s nothing to-nothing); done`;
const LIST = `find [0-9]* | sort | while read -r p; do echo $(stat -c '%N %A %u:%g' "$p") $([ -f "$p" ] && cat "$p"); done`;

describe.skipIf(lacks('lab', 'program:nft', 'program:conntrack'))('daily commands', { timeout: 240_000 }, () => {
  const lab = createHostLab({
    hosts: 3,
    dir: join(tmpdir(), 'today'),
    prefix: 'today',
    subnet: '10.157.0.0/24',
    docker: true,
  });
  const cluster = new OurCluster(lab, HOSTS);
  const client = resolve(dirname(peerProgram()), 'task-org.js');

  /** In the script, `t` is task-org and `c` is the Compose that belongs to the directory. */
  async function sh(script: string, dir: 'ours' | 'theirs' = 'ours', host = 1): Promise<string> {
    const compose = dir === 'ours' ? 't compose' : requireTool('docker-compose', 'docker-compose');
    const start = `t() { '${process.execPath}' '${client}' --data-dir ~/task-org "$@"; }; c() { ${compose} "$@"; }`;
    const options = { env: { DOCKER_BUILDKIT: '0' }, input: '', timeoutMs: 200_000 };
    return await lab.run(host, ['sh', '-ec', `${start}; cd ~/${dir}; ${script}`], options);
  }
  const inDb = (script: string): Promise<string> =>
    lab.run(2, ['sh', '-c', 'docker exec -u 0 $(docker ps -qf name=database) sh -c "$0"', script]);

  beforeAll(async () => {
    await lab.up();
    await lab.loadImage(1, busyboxImage());
    for (const host of HOSTS)
      for (const name of ['ours', 'theirs']) {
        const dir = join(lab.paths(host).home, name);
        mkdirSync(dir);
        writeFileSync(join(dir, 'compose.yaml'), JSON.stringify(project(name === 'ours')));
        writeFileSync(join(dir, 'Dockerfile'), `FROM ${BUSYBOX_IMAGE}\nARG WORD=none\nENV WORD=$WORD\n`);
      }
    await cluster.form();
    expect(await sh('c build -q --build-arg WORD=given 2>&1')).not.toMatch(/Step|building/);
    await sh('c up --wait');
    // Not by a constraint, since a task that is pinned to its machine is never fenced.
    if (!(await sh('c ps db')).includes('node2')) await sh('t migrate ours-db --to node2; c up --wait');
  }, 240_000);
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('shows processes, images, usage and ports, and detaches', async () => {
    expect(await sh('c exec web env')).toContain('WORD=given\n');
    await sh('c exec -d database sleep 4321');
    expect(await sh('c top')).toMatch(/^SERVICE +# +UID +PID.*CMD\n.*^db +1 .*sleep 4321\n.*^web +2 /ms);
    expect(await sh('c exec -d db no-such-program 2>&1 || echo failed')).toMatch(/no-such-program.*failed/s);
    const id = await lab.run(2, ['sh', '-c', 'docker inspect -f {{.Image}} $(docker ps -qf name=database)']);
    expect(`sha256:${await sh('c images -q db')}`).toBe(id);
    expect(await sh('c images')).toMatch(/ours-web-2 +ours-web +latest +linux\/\w+ +\w{12} +[\d.]+[kM]B/);
    expect(await sh('c stats --no-stream')).toMatch(/ours-db-1 +[\d.]+% .* node2\n/);
    expect(await sh('c port db 80')).toBe('0.0.0.0:8080\n');
  });

  it.skipIf(lacks('program:docker-compose'))("copies by Docker's rules in both directions", async () => {
    const copies = (source: string, destination: string): string[] =>
      COPIES.map((text, i) => {
        const words = text.replace('S', `${source}/S`).replace(/ D/, ` ${destination}/${i}`);
        return `c cp ${words} 2>/dev/null || echo "failed: ${words}"`;
      });
    const script = [
      `(${trees('local')})`,
      `c exec -T -u 0 db sh -c '${trees('/data')}'`,
      ...copies('local', 'db:/data'),
      ...copies('db:/data', 'local'),
      `(cd local; ${LIST})`,
      `c exec -T -u 0 db sh -c 'cd /data; ${LIST.replaceAll("'", `'\\''`)}'`,
    ].join('\n');
    const [theirs, ours] = await Promise.all([sh(`c up -d; ${script}; c down -t 0`, 'theirs'), sh(script)]);
    expect(ours).toBe(theirs);
  });

  it('copies archives and large files, into every replica, and refuses a read-only volume', async () => {
    await sh('head -c 100000000 /dev/urandom >big; c cp big db:/data; c cp db:/data/big back; cmp big back');
    expect(await sh('c cp big db:/fixed 2>&1 || true')).toMatch(/read-only/);
    await sh('echo both >note; tar c note | c cp - web:/; echo second >note; c cp --index 2 note web:/');
    expect(await sh('c cp web:/note - | tar xO; c cp --index 2 web:/note - | tar xO')).toBe('both\nsecond\n');
    await sh('c run -d --name once web; mkdir odd; mkfifo odd/pipe; touch odd/file');
    expect(await sh('c cp --all odd web:/ 2>&1')).toMatch(/pipe is a pipe.* not copied.*once-1/s);
    expect(await sh('t exec once ls /odd; t rm -f once >/dev/null')).toBe('file\n');
    await sh('t backup now ours-db; t volume cp ours-db:/data/big saved; cmp big saved');
  });

  it('keeps a replica healthy for a slow reader, and writes nothing of an interrupted upload', async () => {
    const id = () => lab.run(2, ['docker', 'ps', '-qf', 'name=database']);
    const before = await id();
    await sh('c cp db:/data/big - | (sleep 8; cat >/dev/null)');
    await sh(`mkdir -p cut; cp back cut/big; echo x >>cut/big
      (tar cC cut big | head -c 50000000; sleep 6) | timeout 5 '${process.execPath}' '${client}' --data-dir ~/task-org compose cp - db:/data || true`);
    expect(await inDb('wc -c </data/big')).toBe('100000000\n');
    expect(await id()).toBe(before);
    expect(await sh('c ps --format json db')).toContain('"restarts":0');
  });

  it('refuses to write to a fenced replica, and says why exec waits for it', async () => {
    await lab.cut(2);
    await expect.poll(() => sh('c ps db', 'ours', 2), { timeout: 60_000, interval: 500 }).toContain('frozen');
    expect(await sh('c cp Dockerfile db:/data/fenced 2>&1 || true', 'ours', 2)).toMatch(
      /lost its lease.*nothing was written/,
    );
    const waiting = sh('c exec db touch /data/fenced 2>waiting || echo failed', 'ours', 2);
    await expect.poll(() => sh('cat waiting', 'ours', 2)).toMatch(/^ours-db is frozen, .*task-org why ours-db\n$/);
    await lab.heal();
    // The master has replaced the replica meanwhile, so it is killed without being thawed.
    expect(await waiting).toMatch(/failed\n$/);
    await expect.poll(() => sh('c exec db ls /data'), { timeout: 90_000, interval: 500 }).toContain('big');
    expect(await sh('c exec db ls /data')).not.toContain('fenced');
  });

  it('removes images from every machine, except those in use', async () => {
    const images = async (): Promise<string> =>
      (await Promise.all(HOSTS.map((host) => lab.run(host, ['docker', 'images', '--format', '{{.Repository}}'])))).join(
        '',
      );
    await sh('c down --rmi local');
    expect(await images()).not.toContain('ours-web');
    expect(await images()).toContain('busybox');
    await sh(`t run --name other ${BUSYBOX_IMAGE} sleep 9999; t stop other`);
    expect(await sh('c down --rmi all 2>&1')).toContain('the task other uses it');
    await sh(`t rm other; docker create --name mine ${BUSYBOX_IMAGE} true`);
    expect(await sh('c down --rmi all 2>&1')).toContain('not removed from node1: the container mine uses it');
    // The failover has left a branch container.
    await lab.run(2, ['docker', 'container', 'prune', '-f']);
    const output = await sh('docker rm mine; c down --rmi all 2>&1');
    expect(await images(), output).not.toContain('busybox');
  });
});
