import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { commandLine, signalPid } from '#chaos/scenario/hosts/processes.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { loadImages } from '#test/fixtures/example-images.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { BLOG_IMAGES, PROXY_IMAGES, WORDPRESS } from '#test/fixtures/wordpress-images.ts';

// Traefik on every host finds a blog of another project by its labels. No machine allows the real Docker socket.

const SUBNET = '10.164.0.0/24';
const REGISTRY = '10.164.0.1:5000';
const IMAGE = `${REGISTRY}/wordpress:6`;
const CLI = new URL('../../../dist/task-org.js', import.meta.url).pathname;
const WAIT_MS = 90_000;
/** The health check gives up after 5 s. */
const MIGRATION_SECONDS = 25;

const PROJECTS = {
  edge: `
services:
  traefik:
    image: traefik:3
    command:
      - --providers.docker.exposedByDefault=false
      - --entryPoints.web.address=:8000
      - --global.checkNewVersion=false
      - --global.sendAnonymousUsage=false
    ports: [{target: 8000, published: 80, mode: host}]
    volumes: [/var/run/docker.sock:/var/run/docker.sock:ro]
    networks: [proxy]
    deploy: {mode: global}
  whoami:
    image: whoami:1
    labels: [traefik.enable=true]
    networks: [proxy]
    stop_signal: SIGKILL
    deploy: {replicas: '\${REPLICAS:-3}'}
networks:
  proxy: {name: proxy}
`,
  blog: `
x-task-org: {replication: sync}
services:
  db:
    image: mariadb:10
    labels: [traefik.enable=true, 'traefik.http.routers.db.rule=Host(\`db.test\`)']
    volumes: [db:/var/lib/mysql]
    healthcheck: {test: busybox nc 127.0.0.1 3306 -e /bin/busybox true, interval: 2s, start_period: 2m}
  wordpress:
    image: ${IMAGE}
    labels: [traefik.enable=true, 'traefik.http.routers.blog.rule=Host(\`blog.test\`)']
    networks: [default, proxy]
    stop_grace_period: 1s
    volumes: [uploads:/var/www/wp-content/uploads]
    depends_on: {db: {condition: service_healthy}}
    healthcheck: {test: busybox nc 127.0.0.1 8000 -e /bin/busybox true, interval: 1s, retries: 5}
  cli:
    image: ${IMAGE}
    profiles: [tools]
    entrypoint: [php]
    depends_on: [db]
networks:
  proxy: {name: proxy, external: true}
volumes: {db: {}, uploads: {}}
`,
};

const PROGRAMS = ['traefik', 'php', 'mariadbd', 'docker-registry', 'curl', 'nft', 'conntrack'] as const;
const NEEDS = ['lab', 'volumes', `file:${WORDPRESS}`, ...PROGRAMS.map((name) => `program:${name}` as const)] as const;

describe.skipIf(lacks(...NEEDS))('WordPress behind Traefik', { timeout: 300_000 }, () => {
  const lab = createHostLab({
    hosts: HOSTS.length,
    dir: join(tmpdir(), 'towp'),
    prefix: 'towp',
    subnet: SUBNET,
    docker: true,
    engineArgs: ['--insecure-registry', REGISTRY],
  });
  const cluster = new OurCluster(lab, HOSTS);
  /** What WordPress has confirmed: the title of each post, and the content of each upload by its path. */
  const posts = new Map<number, string>();
  const uploads = new Map<string, string>();
  let password = '';

  const taskOrg = (host: number, args: readonly string[], cwd = '/') =>
    lab.exec(host, [process.execPath, CLI, '--data-dir', `${lab.homeInside}/task-org`, ...args], {
      cwd,
      input: '',
      timeoutMs: 240_000,
    });
  async function compose(project: keyof typeof PROJECTS, ...args: string[]) {
    const result = await taskOrg(1, ['compose', ...args], join(lab.homeInside, project));
    expect(result.code, result.stdout + result.stderr).toBe(0);
    return result;
  }
  async function scale(replicas: number): Promise<void> {
    writeFileSync(join(lab.paths(1).home, 'edge/.env'), `REPLICAS=${replicas}`);
    await compose('edge', 'up', '-d', 'whoami');
  }
  async function tasks(host: number): Promise<TaskView[]> {
    const { stdout } = await taskOrg(host, ['ps', '--format', 'json']);
    return stdout.split('\n').flatMap((line) => (line ? (JSON.parse(line) as TaskView) : []));
  }
  const docker = async (host: number, ...args: string[]) => (await lab.run(host, ['docker', ...args])).trim();
  const containers = (host: number, service: string): Promise<string> =>
    docker(host, 'ps', '-q', '-f', `label=com.docker.compose.service=${service}`);

  /** Through the Traefik of `host`. */
  async function http(host: number, site: string, path: string, ...options: string[]) {
    const curl = ['curl', '-s', '--noproxy', '*', '-m', '15', '-H', `Host: ${site}`, ...options];
    const format = ['-w', '\n%{http_code} %header{x-release}'];
    const { stdout } = await lab.exec(host, [...curl, ...format, `http://${lab.address(host)}${path}`]);
    const end = stdout.lastIndexOf('\n');
    const [status, release] = stdout.slice(end + 1).split(' ');
    return { status: Number(status), release, body: stdout.slice(0, end) };
  }
  const rest = (host: number, route: string, ...options: string[]) =>
    http(host, 'blog.test', `/index.php?rest_route=/wp/v2/${route}`, ...options);
  const answers = (host: number, release?: string) =>
    until(
      `the blog answers on host ${host}`,
      WAIT_MS,
      async () => {
        const answer = await rest(host, 'posts');
        return answer.status === 200 && (release ?? answer.release) === answer.release;
      },
      200,
    );

  async function post(host: number, title: string, ...options: string[]): Promise<number> {
    const { status, body } = await rest(
      host,
      'posts',
      '-u',
      `admin:${password}`,
      '-d',
      `status=publish&title=${title}`,
      ...options,
    );
    if (status === 201) posts.set((JSON.parse(body) as { id: number }).id, title);
    return status;
  }
  async function upload(host: number, name: string): Promise<void> {
    const headers = ['-H', `Content-Disposition: attachment; filename=${name}.txt`, '-H', 'Content-Type: text/plain'];
    const { status, body } = await rest(host, 'media', '-u', `admin:${password}`, ...headers, '-d', `file ${name}`);
    expect(status, body).toBe(201);
    uploads.set(new URL((JSON.parse(body) as { source_url: string }).source_url).pathname, `file ${name}`);
    // PHP does not flush an upload, and only a flushed write is promised to survive.
    await compose('blog', 'exec', '-T', 'wordpress', 'sync', '-f', '/var/www/wp-content/uploads');
  }
  async function expectEverything(host: number): Promise<void> {
    await answers(host);
    const { body } = await rest(host, `posts&per_page=100&_fields=id,title&include=${[...posts.keys()].join()}`);
    const found = JSON.parse(body) as { id: number; title: { rendered: string } }[];
    expect(new Map(found.map(({ id, title }) => [id, title.rendered]))).toEqual(posts);
    for (const [path, content] of uploads) expect((await http(host, 'blog.test', path)).body).toBe(content);
  }
  /** Every request must succeed, and together they must reach these replicas. */
  const expectReplicas = (host: number, slots: readonly string[]) =>
    expect
      .poll(
        async () => {
          const all = await Promise.all(Array.from({ length: 8 }, () => http(host, 'whoami.test', '/', '-m', '2')));
          return [...new Set(all.map(({ body }) => body.trim()))].sort();
        },
        { timeout: WAIT_MS, interval: 250 },
      )
      .toEqual(slots);

  async function startRegistry(): Promise<void> {
    await lab.spawn(1, 'registry', ['docker-registry', 'serve', join(lab.homeInside, 'registry.yml')]);
    const ping = ['curl', '-sf', '--noproxy', '*', `http://${REGISTRY}/v2/`];
    await until('the registry answers', WAIT_MS, async () => (await lab.exec(1, ping)).code === 0);
  }
  async function powerOn(host: number): Promise<void> {
    await cluster.restore(host);
    if (host === 1) await startRegistry();
  }
  /** Leaves the new image in the registry alone, and the tag of host 1 as it was. */
  async function publish(...variables: string[]): Promise<void> {
    const before = await docker(1, 'images', '-q', IMAGE);
    await docker(1, 'commit', '--change', `ENV ${variables.join(' ')}`, 'base', IMAGE);
    await docker(1, 'push', IMAGE);
    await docker(1, 'rmi', IMAGE);
    if (before) await docker(1, 'tag', before, IMAGE);
    await lab.flush(1);
  }
  const untilProtected = (host: number) =>
    until(
      'the volumes are in sync and the images have spread',
      WAIT_MS,
      async () => {
        const withData = (await tasks(host)).filter(({ data }) => data !== null);
        const images = await Promise.all(HOSTS.map((one) => docker(one, 'images')));
        return (
          withData.filter(({ slots }) => slots[0]?.replication?.state === 'in-sync').length === 2 &&
          ['wordpress', 'mariadb'].every((name) => images.filter((list) => list.includes(name)).length >= 2)
        );
      },
      1000,
    );
  function kill(host: number, program: string): void {
    const scriptOf = (pid: number) => commandLine(pid).find((word) => word.endsWith('.js'));
    const pids = lab.pids(host).filter((pid) => scriptOf(pid)?.endsWith(program));
    expect(pids).toHaveLength(1);
    for (const pid of pids) signalPid(pid, 'SIGKILL');
  }

  beforeAll(async () => {
    await lab.up();
    await Promise.all([loadImages(lab, HOSTS, PROXY_IMAGES), loadImages(lab, [1], BLOG_IMAGES)]);
    const { home } = lab.paths(1);
    for (const [name, text] of Object.entries(PROJECTS)) {
      mkdirSync(join(home, name));
      writeFileSync(join(home, name, 'compose.yaml'), text);
    }
    const storage = { filesystem: { rootdirectory: join(lab.homeInside, 'registry') } };
    writeFileSync(join(home, 'registry.yml'), JSON.stringify({ version: '0.1', storage, http: { addr: REGISTRY } }));
    await startRegistry();
    await docker(1, 'create', '--name', 'base', 'wordpress:base');
    await publish('RELEASE=1');
    // The peers run with the default setting, which uses registries.
    const spawn = lab.spawn.bind(lab);
    lab.spawn = (host, name, command, options) =>
      spawn(host, name, ['env', '-u', 'TASKORG_IMAGES_REGISTRY', ...command], options);
    await cluster.form();
  }, 300_000);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    const alive = HOSTS.filter((host) => lab.isUp(host));
    report((await taskOrg(alive[0] ?? 1, ['ps', '-a', '--no-trunc'])).stdout);
    const logs = 'for c in $(docker ps -aq); do docker logs -n 8 $c 2>&1; done';
    for (const host of alive) report((await lab.exec(host, ['sh', '-c', logs])).stdout);
    for (const host of HOSTS) if (!lab.isUp(host)) await powerOn(host);
  }, 120_000);
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('routes to the replicas of all machines, by the labels and the port of their image', async () => {
    const plan = await compose('edge', 'up', '--dry-run');
    expect(plan.stdout).not.toContain('task-org allow');
    for (const { stderr } of [plan, await compose('edge', 'up', '--wait')])
      expect(stderr).toContain('edge-traefik gets a read-only view of the cluster');
    for (const host of HOSTS) await expectReplicas(host, ['0', '1', '2']);
    expect((await compose('edge', 'up', '-d')).stdout).toMatch(/^(\S+ unchanged\n){2}$/);
  });

  it.skipIf(lacks('program:docker-compose'))('is left alone by Docker Compose with the same project name', async () => {
    const before = await docker(1, 'ps', '-q');
    const cwd = join(lab.homeInside, 'blog');
    const run = (...args: string[]) =>
      lab.run(1, [requireTool('docker-compose', 'docker-compose'), '-p', 'edge', ...args], { cwd });
    writeFileSync(
      join(lab.paths(1).home, 'blog/own.yaml'),
      'services: {whoami: {image: "whoami:1", network_mode: none}}',
    );
    expect(await containers(1, 'traefik')).not.toBe('');
    expect(await run('ps', '-aq')).toBe('');
    await run('-f', 'own.yaml', 'up', '-d', '--remove-orphans');
    await run('-f', 'own.yaml', 'down', '-t', '0', '--remove-orphans');
    await run('down', '--remove-orphans');
    expect(await docker(1, 'ps', '-q')).toBe(before);
  });

  it('serves a blog of another project on every machine, and not its database', async () => {
    await compose('blog', 'up', '--wait', '--wait-timeout', '180');
    const isRouted = async () => (await http(2, 'blog.test', '/health.php')).status === 200;
    await until('the blog is routed', WAIT_MS, isRouted, 200);
    const form = 'weblog_title=Blog&user_name=admin&admin_password=a&admin_password2=a&admin_email=admin@blog.test';
    const installed = await http(2, 'blog.test', '/wp-admin/install.php?step=2', '-m', '120', '-d', form);
    expect(installed.body).toContain('Success!');
    password = (await compose('blog', 'exec', '-T', 'wordpress', 'php', '/new-password.php')).stdout;
    for (const host of HOSTS) {
      await answers(host);
      expect(await post(host, `through host ${host}`)).toBe(201);
      expect((await http(host, 'db.test', '/')).status).toBe(404);
    }
    await upload(3, 'first');
    for (const host of HOSTS) await expectEverything(host);
  });

  it('follows changes after an agent has crashed, with the same proxy', async () => {
    const proxy = await containers(2, 'traefik');
    kill(2, 'agent.js');
    await expectReplicas(2, ['0', '1', '2']);
    await scale(4);
    await expectReplicas(2, ['0', '1', '2', '3']);
    expect(await containers(2, 'traefik')).toBe(proxy);
  });

  it('follows changes after the server of the view has crashed', async () => {
    kill(3, 'view-server.js');
    await scale(5);
    for (const host of HOSTS) await expectReplicas(host, ['0', '1', '2', '3', '4']);
    await scale(3);
    for (const host of HOSTS) await expectReplicas(host, ['0', '1', '2']);
  });

  it.each(HOSTS)('keeps every confirmed post when host %i loses power', async (victim) => {
    const entry = (victim % 3) + 1;
    await untilProtected(entry);
    await upload(entry, `before-${victim}`);
    const lost = (await tasks(entry)).filter(({ node }) => node === `node${victim}`).map(({ name }) => name);
    expect(await post(entry, `before cut ${victim}`)).toBe(201);
    cluster.fleet.setReachable([victim], false);
    const cutAt = await lab.kill(victim);
    // A request that was sent to the dead machine gets no answer.
    const isAccepted = async () => (await post(entry, `after cut ${victim}`, '-m', '4')) === 201;
    await until('a post is accepted', WAIT_MS, isAccepted, 200);
    report(`host ${victim} (${lost.join(', ')}): a post was accepted after ${Date.now() - cutAt} ms`);
    for (const host of HOSTS.filter((one) => one !== victim)) {
      await expectEverything(host);
      await expectReplicas(host, ['0', '1', '2']);
    }
    await powerOn(victim);
    await expectEverything(victim);
  });

  it('runs a tool against the database with compose run --rm', async () => {
    password = (await compose('blog', 'run', '--rm', '-T', 'cli', '/new-password.php')).stdout;
    expect(await post(2, 'with the password from the tool')).toBe(201);
    await expect
      .poll(async () => (await tasks(1)).map(({ name }) => name).join(), { timeout: WAIT_MS })
      .not.toContain('cli');
    await expectEverything(3);
  });

  it('takes a new image from the registry with pull and up', async () => {
    await publish('RELEASE=2');
    await compose('blog', 'pull', 'wordpress');
    await compose('blog', 'up', '-d');
    for (const host of HOSTS) await answers(host, '2');
    await expectEverything(1);
  });

  it('waits for a migration that takes longer than the health check allows', async () => {
    await publish('RELEASE=3', `MIGRATION_SECONDS=${MIGRATION_SECONDS}`);
    await compose('blog', 'pull', 'wordpress');
    await compose('blog', 'up', '-d');
    for (const host of HOSTS) await answers(host, '3');
    for (const [id, title] of posts) posts.set(id, `${title} (converted)`);
    expect(await post(1, 'after the migration')).toBe(201);
    for (const host of HOSTS) await expectEverything(host);
  });
});
