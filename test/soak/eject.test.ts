import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { loadPostgresImage, PGDATA, POSTGRES_IMAGE, postgresProgram } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Stacks are deployed from host 1, and ejected on host 2, which has only their Compose files. The tests build on each other.

const [FIRST, TARGET, CLIENT] = [1, 2, 3];
const WAIT_MS = 240_000;
const NEEDS = ['soak', 'lab', 'volumes', 'postgres', 'program:docker-compose'] as const;

describe.skipIf(lacks(...NEEDS))('eject', { timeout: 900_000 }, () => {
  const prefix = 'toeject';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.209.0.0/24', docker: true });
  const cluster = new OurCluster(lab, HOSTS);
  const app = new ExampleApp(lab);
  const sh = (host: number, project: string, lines: string): Promise<string> =>
    app.script(host, `mkdir -p ${project}; cd ${project}\n${lines}`, lab.homeInside);
  const define = async (project: string, file: object): Promise<void> => {
    for (const host of [FIRST, TARGET]) await sh(host, project, `echo '${JSON.stringify(file)}' >compose.yaml; sync`);
  };
  const box = (fields: object) => ({
    image: 'box',
    command: 'sleep 9999',
    stop_signal: 'SIGKILL',
    restart: 'always',
    ...fields,
  });

  beforeAll(async () => {
    await lab.up();
    await loadPostgresImage(lab, [FIRST]);
    await lab.loadImage(FIRST, busyboxImage());
    await sh(FIRST, '.', `printf 'FROM ${BUSYBOX_IMAGE}\\nVOLUME /data\\n' | docker build -q -t box -`);
    await cluster.form();
  }, 400_000);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    const lines = 'task-org ps -a; task-org status; docker ps -a; ls -A . *; cut -c1-200 task-org/moves/*.json';
    report(await sh(TARGET, '.', `set +e; ${lines}; true`).catch(String));
  });
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('writes back every kind of mount, with its metadata, and the image that ran', async () => {
    const services = {
      bare: box({ deploy: { replicas: 2 }, 'x-task-org': { backup: {} } }),
      listed: box({
        volumes: [
          '/data',
          './files:/files',
          './state.txt:/state',
          './conf:/conf:ro',
          './linked:/linked',
          './disk:/disk',
        ],
      }),
      member: box({ volumes: ['one:/a'], 'x-task-org': { replication: 'sync' } }),
      other: box({ volumes: ['one:/a', 'outer:/outer'], 'x-task-org': { replication: 'sync' } }),
      unsaved: box({ 'x-task-org': { backup: 'off' } }),
    };
    await define('mix', { services, volumes: { one: {}, outer: { external: true } } });
    const fill =
      'echo $0 >f; ln f g; ln -s f link; chown -h 7:8 . f link; chmod 2750 .; chmod 4640 f; touch -d 2001-02-03 f';
    const directories = [
      'bare /data',
      'listed /data',
      'listed /files',
      'listed /linked',
      'listed /disk',
      'member /data',
      'member /a',
      'other /data',
      'other /outer',
    ];
    const each = (compose: string, script: string): string =>
      [...directories, '--index=2 bare /data']
        .map(
          (one) =>
            `${compose} exec -T ${one.replace(/ \/.*/, '')} sh -c 'cd ${one.replace(/.* /, '')}; ${script}' '${one}'`,
        )
        .join('\n');
    const show = 'cat g; stat -c "%n %u:%g %a %h %Y" . f link; ls -A';
    await sh(
      FIRST,
      'mix',
      `mkdir files conf linked disk; echo a >conf/a; echo b >conf/b; echo first >state.txt
      docker volume create outer; task-org up --wait; ${each('task-org compose', fill)}; task-org compose exec -T listed sh -c 'echo second >/state'`,
    );
    const before = await sh(FIRST, 'mix', each('task-org compose', show));
    await sh(
      TARGET,
      'mix',
      `mkdir files conf ../real disk; ln -s ../real linked; mount -t tmpfs none disk; echo mine >conf/a
      echo older | tee files/old linked/old disk/old; tar -c compose.yaml | docker import - box:other; docker tag box:other box`,
    );

    expect(await sh(TARGET, 'empty', 'task-org eject -y -p mix && exit 1; true')).toMatch(
      "Docker needs the project's files",
    );
    const lacking = JSON.stringify({
      services: { ...services, other: box({ volumes: ['one:/a'] }) },
      volumes: { one: {} },
    });
    expect(
      await sh(TARGET, 'mix', `echo '${lacking}' >less.yaml; task-org eject -y -f less.yaml && exit 1; true`),
    ).toMatch(/mix_outer: has .* do not mount/);
    expect(await sh(TARGET, 'mix', 'task-org eject -y && exit 1; true')).toMatch('--leave mix-unsaved:/data');
    const eject = 'task-org eject --leave mix-unsaved:/data';
    const plan = JSON.parse(await sh(TARGET, 'mix', `${eject} --dry-run --format json 2>/dev/null`));
    expect(plan.images).toMatchObject([{ image: 'box', formerAs: expect.stringContaining('before-eject') }]);
    report(await sh(TARGET, 'mix', `${eject} -y`));

    const after = await sh(TARGET, 'mix', each('docker compose', show));
    expect(after.replace(/^\.before-eject.*\n/m, '').replaceAll(/^(\. .* )\d+ \d+$/gm, '$1')).toBe(
      before.replaceAll(/^(\. .* )\d+ \d+$/gm, '$1'),
    );
    expect(
      await sh(
        TARGET,
        'mix',
        'cat state.txt conf/* files.before-eject-*/old ../real.before-eject-*/old disk/.before-eject-*/old',
      ),
    ).toBe('second\nmine\nb\nolder\nolder\nolder\n');
    const ids = 'docker compose ps -q --no-trunc | sort';
    expect(
      await sh(
        TARGET,
        'mix',
        `${ids} >/tmp/ids; docker compose up -d 2>&1 | grep -v Running || true; ${ids} | cmp - /tmp/ids`,
      ),
    ).toBe('');
    expect(
      await sh(
        TARGET,
        'mix',
        `docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' mix-bare-1; docker image inspect -f ok ${plan.images[0].formerAs}`,
      ),
    ).toBe('always\nok\n');
    expect(await sh(TARGET, 'mix', `${eject} -y`)).toContain('ejected already');
    expect(await sh(FIRST, 'mix', 'task-org up -d && exit 1; true')).toMatch('was ejected, and Docker on node2');
    expect(await sh(FIRST, 'mix', 'task-org eject -y && exit 1; true')).toMatch('--force');
    await sh(TARGET, 'mix', 'docker compose down; umount disk');
  });

  it("works after down, on a bind of the project's own folder, and past a container of docker run", async () => {
    await define('self', {
      services: { app: box({ image: BUSYBOX_IMAGE, container_name: 'solo', volumes: ['.:/app', '/data'] }) },
    });
    const said = await sh(
      FIRST,
      'self',
      `task-org up --wait; task-org compose exec -T app sh -c 'echo new >/app/page'; task-org down`,
    );
    expect(said).toContain('the present data is in the cluster');
    report(
      await sh(
        TARGET,
        'self',
        'echo older >page; docker create --name solo box:other true; task-org eject -y --no-start; test -e compose.yaml',
      ),
    );
    expect(await sh(TARGET, 'self', 'ls -A; cat page ../self.before-eject-*/page; docker compose ps -q')).toBe(
      'compose.yaml\npage\nnew\nolder\n',
    );
    await sh(TARGET, 'self', 'docker compose up -d; docker exec solo grep new /app/page; docker compose down');
  });

  it('works on a machine that still has the container of a service that has finished', async () => {
    const deploy = { placement: { constraints: [`node.name==node${TARGET}`] } };
    const depends_on = { init: { condition: 'service_completed_successfully' } };
    await define('once', {
      services: {
        init: { image: BUSYBOX_IMAGE, command: 'true', deploy },
        app: box({ image: BUSYBOX_IMAGE, depends_on }),
      },
    });
    await sh(FIRST, 'once', 'task-org up --wait');
    const containers = () => sh(TARGET, 'once', "docker ps -af name=once-init --format '{{.Names}} {{.State}}'");
    expect(await containers()).toMatch(/^taskorg-once-init\S+ exited\n$/);
    expect(await sh(TARGET, 'once', 'task-org eject -y')).toContain('once runs under Docker');
    expect(await containers()).toBe('once-init-1 exited\n');
    await sh(TARGET, 'once', 'docker compose down');
  });

  describe('PostgreSQL with a writing client', () => {
    const acknowledged: number[] = [];
    let writing: Promise<void> | undefined;
    let isWriting = true;
    const sql = (query: string, host = TARGET) =>
      lab.exec(CLIENT, [
        postgresProgram('psql'),
        '-XqAt',
        `host=${lab.address(host)} user=postgres connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=1`,
        '-c',
        query,
      ]);
    const moreWrites = (): Promise<unknown> => {
      const wanted = acknowledged.length + 3;
      return until('writes are acknowledged', WAIT_MS, () => acknowledged.length >= wanted);
    };

    /** Waits until the move has been settled, checks every acknowledged row, and returns the side that runs. */
    async function expectOneSide(): Promise<'cluster' | 'docker'> {
      await until(
        'the move is settled',
        WAIT_MS,
        async () => !(await sh(TARGET, '.', 'ls task-org/moves')).includes('shop.json'),
      );
      await moreWrites();
      const expected = [...acknowledged];
      const { stdout } = await until('the rows are read', WAIT_MS, () =>
        sql('select n from rows').then((one) => one.code === 0 && one),
      );
      const found = new Set(stdout.split('\n').map(Number));
      expect(expected.filter((n) => !found.has(n))).toEqual([]);
      const databases = await lab.findRunning(HOSTS, 'shop-db');
      expect(databases).toHaveLength(1);
      return databases[0]?.name.startsWith('taskorg-') ? 'cluster' : 'docker';
    }

    /** Starts eject, and resolves once it has printed `text`. */
    async function ejectUntil(text: string) {
      const program = join(dirname(peerProgram()), 'task-org.js');
      const command = [process.execPath, program, '--data-dir', `${lab.homeInside}/task-org`, 'eject', '-y'];
      const started = await lab.spawn(TARGET, `eject-${Date.now()}`, command, { cwd: `${lab.homeInside}/shop` });
      let hasExited = false;
      void started.exited.then(() => (hasExited = true));
      for (; !readFileSync(started.logFile, 'utf8').includes(text); await delay(2))
        if (hasExited) expect(readFileSync(started.logFile, 'utf8')).toContain(text);
      return started;
    }

    const moveInAgain = async (side: string): Promise<void> => {
      if (side === 'docker') await sh(TARGET, 'shop', 'task-org adopt -y');
      await moreWrites();
    };

    beforeAll(async () => {
      const db = {
        image: POSTGRES_IMAGE,
        restart: 'unless-stopped',
        ports: ['5432:5432'],
        volumes: [`./pgdata:${PGDATA}`],
      };
      await define('shop', {
        'x-task-org': { replication: 'sync' },
        services: { db, files: box({ image: BUSYBOX_IMAGE, volumes: ['/data'] }) },
      });
      await sh(FIRST, 'shop', 'install -d -o 999 -g 999 -m 700 pgdata; docker compose up -d');
      await until(
        'the table is created',
        WAIT_MS,
        async () => (await sql('create table rows (n int primary key)', FIRST)).code === 0,
      );
      await sh(FIRST, 'shop', 'task-org adopt -y');
      writing = (async () => {
        for (let n = 1; isWriting; n++, await delay(200))
          if ((await sql(`insert into rows values (${n})`)).code === 0) acknowledged.push(n);
      })();
      await moreWrites();
    }, 600_000);
    afterAll(async () => {
      isWriting = false;
      await writing;
    });

    it('stays in the cluster if Docker cannot start it', async () => {
      const failing = JSON.stringify({ services: { db: { entrypoint: '/missing' } } });
      expect(
        await sh(
          TARGET,
          'shop',
          `echo '${failing}' >/tmp/bad.yaml; task-org eject -y -f compose.yaml -f /tmp/bad.yaml && exit 1; true`,
        ),
      ).toMatch('stays in the cluster');
      expect(await expectOneSide()).toBe('cluster');
      expect(await sh(TARGET, 'shop', 'ls; docker compose ps -aq')).toBe('compose.yaml\n');
    });

    it('stays in the cluster if a container exits after the database has started, which no client has reached', async () => {
      const failing = JSON.stringify({
        services: { files: { command: "sh -c 'sleep 1; echo no licence; exit 3'", restart: 'no' } },
      });
      const said = await sh(
        TARGET,
        'shop',
        `cat >/tmp/bad.yaml <<'END'\n${failing}\nEND\ntask-org eject -y -f compose.yaml -f /tmp/bad.yaml && exit 1; true`,
      );
      expect(said).toMatch(/exited with code 3: no licence.*stays in the cluster/s);
      expect(await expectOneSide()).toBe('cluster');
    });

    it('moves out, and in again', async () => {
      report(await sh(TARGET, 'shop', 'task-org eject -y'));
      expect(await expectOneSide()).toBe('docker');
      expect((await sql("create extension amcheck; select msg from verify_heapam('rows')")).stdout).toBe('');
      expect(await sh(FIRST, 'shop', 'task-org adopt -y && exit 1; true')).toMatch(
        'Docker on node2 has the present data',
      );
      await moveInAgain('docker');
      expect(await expectOneSide()).toBe('cluster');
    });

    const STEPS = ["creating Docker's", 'copying ', 'stopping shop', 'putting the files', 'starting shop'];
    it.each(STEPS)('survives a kill of the command at "%s"', async (step) => {
      (await ejectUntil(step)).kill('SIGKILL');
      await moveInAgain(await expectOneSide());
    });

    it.each(STEPS)('survives a kill of the peer at "%s"', async (step) => {
      const { exited } = await ejectUntil(step);
      await cluster.killPeer(TARGET);
      await cluster.revivePeer(TARGET);
      await exited;
      await moveInAgain(await expectOneSide());
    });

    it.each(STEPS)('survives a power cut at "%s"', async (step) => {
      await app.untilProtected(FIRST);
      await ejectUntil(step);
      cluster.fleet.setReachable([TARGET], false);
      await lab.kill(TARGET);
      // Before the switch, the cluster does not wait for that machine.
      if (STEPS.indexOf(step) < 3)
        await until('the cluster runs it', WAIT_MS, async () => (await sql('select 1', FIRST)).code === 0);
      await cluster.restore(TARGET);
      await moveInAgain(await expectOneSide());
    });

    it.each(['copying ', 'stopping shop', 'starting shop'])(
      'survives a disk that is full from "%s" on',
      async (step) => {
        const { exited, logFile } = await ejectUntil(step);
        await lab.disk(TARGET, 'fill');
        await exited;
        report(readFileSync(logFile, 'utf8'));
        const answers = async (host: number): Promise<boolean> => (await sql('select 1', host)).code === 0;
        try {
          await until('one side answers', WAIT_MS, async () => (await answers(FIRST)) || (await answers(TARGET)));
        } finally {
          await lab.disk(TARGET, 'free');
        }
        await moveInAgain(await expectOneSide());
      },
    );
  });
});
