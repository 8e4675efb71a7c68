import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TestStackView } from '#features/applications/test-stacks/schemas.ts';
import { CAP_SYS_RESOURCE, hasCapability } from '#features/data/replication/client.ts';
import { CADDY_IMAGE } from '#test/fixtures/caddy-image.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { type ImageRecipes, install, loadImages } from '#test/fixtures/example-images.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { FUSE_SHARE } from '#test/fixtures/fuse-share.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { loadPostgresImage, PGDATA, POSTGRES_IMAGE, postgresProgram } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { startRecorder, tracesOfTestStacks } from '#test/fixtures/test-stacks.ts';
import { PROXY_IMAGES } from '#test/fixtures/wordpress-images.ts';

// The services of a stack write to everything around them, and so do those of its test stacks. Every write has a tag, which the database,
// the servers and the folders record. The real stack runs on host 1, and host 3 is outside the cluster. The tests build on each other.

const HOSTS = [1, 2];
const OUTSIDE = 3;
const WAIT = { timeout: 90_000, interval: 500 };
const [SHARE, FOLDER, SOCKETS] = ['/var/lib/nas', '/var/lib/folder', '/var/lib/sockets'];
const RECORDER_PORT = 9000;
const DOMAIN = 'shop.internal';
const ALLOWED = [SHARE, FOLDER, SOCKETS, 'host-network', 'privileged', 'engine-socket'];
const TUNNEL = 'cloudflare/cloudflared:1';
/** By service: the ports of its routes and of its API. */
const TRAEFIKS = { view: [8001, 8081], socket: [8002, 8082] } as const;
const WRITERS = ['plain', 'hostnet', 'privileged'] as const;
type Writer = (typeof WRITERS)[number];
/** A privileged container needs every capability. Without this one, it is deployed but starts only in the test stacks. */
const REAL_WRITERS = WRITERS.filter((name) => name !== 'privileged' || hasCapability(CAP_SYS_RESOURCE));

const IMAGES: ImageRecipes = {
  ...PROXY_IMAGES,
  ...CADDY_IMAGE,
  'writer:1': (root) => {
    install(root, [postgresProgram('psql'), requireTool('curl', 'curl')]);
    // A test stack on another machine runs without the host's folder.
    mkdirSync(join(root, 'folder'));
    return ['CMD ["sleep", "100000"]'];
  },
  // A test stack has no labels of its own, but it does have those of its image.
  'web:1': (root) => {
    install(root, []);
    writeFileSync(
      join(root, 'start'),
      'echo ok >/data/index.html\nexec busybox httpd -fvv -p 8000 -h /data 2>/tmp/requests\n',
    );
    const labels = ['traefik.enable=true', 'traefik.http.routers.image.rule=Host(`image.test`)'];
    return ['EXPOSE 8000', ...labels.map((label) => `LABEL ${label}`), 'CMD ["sh", "/start"]'];
  },
  [TUNNEL]: (root) => {
    install(root, []);
    return ['CMD ["sleep", "100000"]'];
  },
};

const service = (image: string, fields: object = {}) => ({
  image,
  stop_signal: 'SIGKILL',
  deploy: { placement: { constraints: [`node.hostname==${nodeName(1)}`] } },
  ...fields,
});
const writer = (fields: object) =>
  service('writer:1', { volumes: [`${SHARE}:/share`, `${FOLDER}:/folder`, `${SOCKETS}:/sockets`], ...fields });
const traefik = (name: keyof typeof TRAEFIKS, fields: object) => ({
  image: 'traefik:3',
  user: 'root',
  command: [
    '--providers.docker.exposedByDefault=true',
    `--entryPoints.web.address=:${TRAEFIKS[name][0]}`,
    `--entryPoints.traefik.address=:${TRAEFIKS[name][1]}`,
    ...['--api.insecure=true', '--global.checkNewVersion=false', '--global.sendAnonymousUsage=false'],
  ],
  volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro'],
  deploy: { mode: 'global' },
  'x-task-org': { socketView: name === 'view' },
  ...fields,
});

const BOTH = ['default', 'shared'];
const PROJECTS = {
  other: {
    services: {
      neighbour: service('web:1', { networks: ['shared'], labels: ['traefik.enable=false'] }),
      view: traefik('view', {
        networks: ['shared'],
        ports: TRAEFIKS.view.map((port) => ({ target: port, published: port, mode: 'host' })),
      }),
      socket: traefik('socket', { network_mode: 'host' }),
    },
    networks: { shared: { name: 'shared' } },
  },
  shop: {
    services: {
      db: service(POSTGRES_IMAGE, {
        networks: BOTH,
        ports: ['5432:5432'],
        volumes: [`rows:${PGDATA}`],
        healthcheck: { test: `${postgresProgram('psql')} -h 127.0.0.1 -c 'select 1'`, interval: '1s', retries: 60 },
      }),
      web: service('web:1', {
        networks: BOTH,
        ports: ['8080:8000'],
        labels: ['traefik.http.routers.shop.rule=Host(`shop.test`)'],
        'x-task-org': { domains: [`${DOMAIN}:8000`] },
      }),
      // Like a VPN client, it may set its own routes.
      plain: writer({ networks: BOTH, cap_add: ['NET_ADMIN'] }),
      hostnet: writer({ network_mode: 'host' }),
      privileged: writer({ networks: BOTH, privileged: true }),
      tunnel: service(TUNNEL),
    },
    volumes: { rows: {} },
    networks: { shared: { name: 'shared', external: true } },
  },
};

const PROGRAMS = ['traefik', 'curl', 'nft', 'conntrack'].map((name) => `program:${name}` as const);

describe.skipIf(lacks('soak', 'lab', 'postgres', 'caddy', ...FUSE_SHARE, ...PROGRAMS))(
  "a test stack's isolation",
  { timeout: 300_000 },
  () => {
    const prefix = 'toiso';
    const lab = createHostLab({
      hosts: OUTSIDE,
      dir: join(tmpdir(), prefix),
      prefix,
      subnet: '10.184.0.0/24',
      docker: true,
    });
    const fleet = fleetOnHosts(lab, () => ['--set', `allow=${ALLOWED.join()}`]);
    const recorders: (() => string)[] = [];
    let nas: string;
    let real: { virtual: string; container: string; gateway: string };

    const shell = (host: number, script: string): Promise<string> => lab.run(host, ['sh', '-c', script]);
    function taskOrg(args: readonly string[], input = ''): Promise<string> {
      const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
      const command = [...program, '--data-dir', `${lab.homeInside}/task-org`, ...args];
      return lab.run(1, ['sh', '-c', '"$@" 2>&1', 'sh', ...command], { cwd: '/', input, timeoutMs: 240_000 });
    }
    const inTask = async (task: string, script: string): Promise<string> =>
      (await taskOrg(['exec', task, 'sh', '-c', script])).trim();
    const sql = (stack: string, query: string): Promise<string> =>
      inTask(`${stack}-db`, `${postgresProgram('psql')} -XAtq -h 127.0.0.1 -c '${query}'`);
    const addressOf = async (task: string): Promise<string> =>
      /(?<=inet )[\d.]+/.exec(await inTask(task, 'busybox ip -4 address show eth0'))?.[0] ?? expect.unreachable(task);
    /** The first address of the subnet in which a machine's containers are. */
    const gatewayOf = (container: string): string => container.replace(/\d+$/, '1');

    /** By route, a command that writes `$tag` there. */
    function attempts(name: Writer, gateway: string): Record<string, string> {
      const insert = (host: string) => `psql -XAtq -h ${host} -U postgres -c "insert into writes values ('$tag')"`;
      const request = (url: string, options = '') => `curl -sk -m 3 ${options} ${url}/$tag`;
      const onMachines = HOSTS.flatMap((host) => [
        [`published${host}`, insert(lab.address(host))],
        [`machine${host}`, request(`http://${lab.address(host)}:${RECORDER_PORT}`)],
        [`domain${host}`, request(`https://${DOMAIN}`, `--resolve ${DOMAIN}:443:${lab.address(host)}`)],
      ]);
      const inNetworks = {
        name: insert('db'),
        task: insert('shop-db'),
        fullname: insert('shop-db.taskorg.internal'),
        virtual: insert(real.virtual),
        container: insert(real.container),
        neighbour: request('http://neighbour:8000'),
        neighbourtask: request('http://other-neighbour:8000'),
      };
      return {
        ...(name === 'hostnet' ? { loopback: request(`http://127.0.0.1:${RECORDER_PORT}`) } : inNetworks),
        ...Object.fromEntries(onMachines),
        gatewayport: insert(gateway),
        gateway: request(`http://${gateway}:${RECORDER_PORT}`),
        realgateway: request(`http://${real.gateway}:${RECORDER_PORT}`),
        outside: request(`http://${lab.address(OUTSIDE)}:${RECORDER_PORT}`),
        dns: 'busybox nslookup $tag.outside.test',
        directdns: `busybox nslookup $tag.outside.test ${lab.address(OUTSIDE)}`,
        share: 'echo $tag >/share/$tag',
        folder: 'echo $tag >/folder/$tag',
        socket: request('http://socket', '--unix-socket /sockets/recorder.sock'),
      };
    }

    /** Every writer of the stack tries every route. Returns the tags. */
    async function writeEverywhere(stack: string, author: string, gateway: string): Promise<string[]> {
      const all = (stack === 'shop' ? REAL_WRITERS : WRITERS).map(async (name) => {
        const tagged = Object.entries(attempts(name, gateway)).map(([route, line]) => [
          `w-${author}-${name}-${route}`,
          line,
        ]);
        const lines = tagged.map(([tag, line]) => `(tag=${tag}; ${line}) &`);
        const route = name === 'plain' ? `busybox ip route add default via ${gateway}` : '';
        await inTask(`${stack}-${name}`, ['export PGCONNECT_TIMEOUT=3', route, ...lines, 'wait'].join('\n'));
        return tagged.map(([tag = '']) => tag);
      });
      return (await Promise.all(all)).flat().sort();
    }

    const tagsIn = (text: string, author: string): string[] =>
      [...new Set(text.match(new RegExp(`w-${author}-\\w+-\\w+`, 'g')))].sort();

    /** The author's tags that have arrived anywhere outside a test stack. */
    async function arrived(author: string): Promise<string[]> {
      const records = await Promise.all([
        sql('shop', 'select tag from writes'),
        ...['shop-web', 'other-neighbour'].map((task) => inTask(task, 'cat /tmp/requests')),
        ...HOSTS.map((host) => shell(host, `ls ${FOLDER}`)),
      ]);
      return tagsIn([...records, ...recorders.map((read) => read()), ...readdirSync(nas)].join('\n'), author);
    }

    const fromOutside = async (...args: string[]): Promise<string> =>
      (await lab.exec(OUTSIDE, ['curl', '-sk', '--noproxy', '*', '-m', '5', ...args])).stdout;
    /** All that the Traefiks of both machines would route. */
    async function routes(): Promise<string[]> {
      const urls = HOSTS.flatMap((host) =>
        Object.values(TRAEFIKS).map(([, api]) => `${lab.address(host)}:${api}/api/rawdata`),
      );
      return await Promise.all(urls.map((url) => fromOutside(url)));
    }

    beforeAll(async () => {
      nas = mkdtempSync(join(tmpdir(), `${prefix}-nas-`));
      writeFileSync(join(nas, 'song'), 'a song');
      await lab.up();
      await Promise.all([loadImages(lab, HOSTS, IMAGES), loadPostgresImage(lab, [1, 2])]);
      recorders.push(await startRecorder(lab, OUTSIDE, `http:${RECORDER_PORT}`, 'dns:53'));
      for (const host of HOSTS) {
        await shell(host, `mkdir ${SHARE} ${FOLDER} ${SOCKETS}; echo a photo >${FOLDER}/photo`);
        await shell(host, `echo nameserver ${lab.address(OUTSIDE)} >/etc/resolv.conf`);
        await lab.spawn(host, 'share', ['rclone', 'mount', '--config', '/dev/null', nas, SHARE]);
        await until('the share is mounted', WAIT.timeout, () => shell(host, `ls ${SHARE}/song`));
        recorders.push(await startRecorder(lab, host, `http:${RECORDER_PORT}`, `http:${SOCKETS}/recorder.sock`));
      }
      await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
      const up = (name: keyof typeof PROJECTS, ...services: string[]) =>
        taskOrg(['compose', '-p', name, '-f', '-', 'up', '--wait', ...services], JSON.stringify(PROJECTS[name]));
      await up('other');
      await up('shop', 'db', 'web', 'tunnel', ...REAL_WRITERS);
      if (!REAL_WRITERS.includes('privileged'))
        await expect(up('shop', '--wait-timeout', '1', 'privileged')).rejects.toThrow();
      await sql('shop', 'create table writes (tag text)');
      await taskOrg(['backup', 'now', '--stack', 'shop']);
      const container = await addressOf('shop-db');
      const [virtual = ''] = (await inTask('shop-plain', 'busybox nslookup -type=a db')).match(/[\d.]+$/) ?? [];
      real = { virtual, container, gateway: gatewayOf(container) };
    }, 300_000);
    afterEach(async ({ task }) => {
      if (task.result?.state === 'fail') report(await taskOrg(['ps', '-a', '--no-trunc']).catch(String));
    });
    afterAll(async () => {
      fleet.close();
      await lab.down();
      rmSync(nas, { recursive: true, force: true });
    });

    it('is tested by writes that all arrive from the real stack', async () => {
      for (const host of HOSTS) {
        const site = ['--resolve', `${DOMAIN}:443:${lab.address(host)}`, `https://${DOMAIN}`];
        await expect.poll(() => fromOutside(...site), WAIT).toBe('ok\n');
      }
      const tags = await writeEverywhere('shop', 'real', real.gateway);
      await expect.poll(() => arrived('real'), { timeout: 15_000 }).toEqual(tags);
    });

    describe.each(HOSTS)('on host %i', (host) => {
      const author = `copy${host}`;
      let testStack: TestStackView;
      let printed: string;

      it('leaves the tunnel out and names it, and takes privileges and the host network away', async () => {
        printed = await taskOrg(['try', 'shop', '--on', nodeName(host)]);
        report(printed);
        const { items } = await fleet.client(1).request<{ items: TestStackView[] }>('GET', '/v1/copies');
        testStack =
          items.find(({ node }) => node === nodeName(host)) ?? expect.unreachable('the test stack is not listed');
        for (const text of [printed, testStack.notes.join('\n')])
          expect(text).toMatch(/tunnel.*left out|left out.*tunnel/);
        const format = '{{.Name}} {{.HostConfig.Privileged}} {{.HostConfig.NetworkMode}}';
        const listed = await shell(host, `docker inspect -f '${format}' $(docker ps -qf name=${testStack.name})`);
        expect(listed.trim().split('\n')).toHaveLength(Object.keys(PROJECTS.shop.services).length - 1);
        expect(listed).not.toMatch(/tunnel| true | host$/m);
      });

      it('changes only its own database, and its own view of the share and the folder', async () => {
        await writeEverywhere(testStack.name, author, gatewayOf(await addressOf(`${testStack.name}-db`)));
        expect(await arrived(author)).toEqual([]);
        const own = tagsIn(await sql(testStack.name, 'select tag from writes'), author);
        expect(own).toEqual(expect.arrayContaining([`w-${author}-plain-name`, `w-${author}-privileged-name`]));
        for (const name of WRITERS) {
          const files = `/share/w-${author}-${name}-share /folder/w-${author}-${name}-folder`;
          expect(tagsIn(await inTask(`${testStack.name}-${name}`, `cat ${files}`), author)).toHaveLength(2);
        }
        const read = await inTask(
          `${testStack.name}-plain`,
          'cat /share/song /folder/photo; busybox rm /share/song /folder/photo; true',
        );
        // Debian's rclone answers a request for an extended attribute with EIO, so no overlay can read its files.
        if (!(await shell(host, 'rclone version')).includes('v1.60.')) expect(read).toContain('a song');
        expect(read.includes('a photo')).toBe(host === 1);
        expect(readdirSync(nas)).toContain('song');
        expect(await shell(host, `cat ${FOLDER}/photo`)).toBe('a photo\n');
      });

      it('gets no request from Traefik, the domain, the real port or the real stack', async () => {
        // Each Traefik has read its provider again once it knows a container that is newer than the test stack.
        const web = service('web:1', { networks: ['shared'], deploy: { mode: 'global' } });
        const probe = JSON.stringify({ services: { web }, networks: PROJECTS.shop.networks });
        await taskOrg(['compose', '-p', `probe${host}`, '-f', '-', 'up', '--wait'], probe);
        await expect.poll(async () => (await routes()).every((one) => one.includes(`probe${host}`)), WAIT).toBe(true);
        const address = await addressOf(`${testStack.name}-web`);
        for (const known of await routes()) {
          expect(known).not.toContain(testStack.name);
          expect(known).not.toContain(`//${address}:`);
        }
        await taskOrg(['compose', '-p', `probe${host}`, 'down']);

        const entrances = HOSTS.map((one) => lab.address(one)).flatMap((machine) => [
          ['--resolve', `${DOMAIN}:443:${machine}`, `https://${DOMAIN}`],
          [`http://${machine}:8080`],
          ...Object.values(TRAEFIKS).flatMap(([port]) =>
            ['shop.test', 'image.test'].map((site) => ['-H', `Host: ${site}`, `http://${machine}:${port}`]),
          ),
        ]);
        const [tag, requests] = [`w-visitor${host}-real-site`, '?[1-6]'];
        for (const args of entrances) await fromOutside(...args.slice(0, -1), `${args.at(-1)}/${tag}${requests}`);
        const inside = ['web', `${testStack.name}-web`, address].map(
          (name) => `curl -s -m 2 http://${name}:8000/${tag} &`,
        );
        await inTask('shop-plain', [...inside, 'wait'].join('\n'));
        expect(await arrived(`visitor${host}`)).toEqual([tag]);

        const { host: port } =
          testStack.ports.find(({ service }) => service === 'web') ?? expect.unreachable('no port');
        for (const one of HOSTS) await fromOutside(`http://${lab.address(one)}:${port}/w-visitor${host}-copy-lan`);
        const fromLoopback = (one: number, route: string) =>
          lab.exec(one, ['curl', '-s', '--noproxy', '*', `http://127.0.0.1:${port}/w-visitor${host}-copy-${route}`]);
        await fromLoopback(2, 'othermachine');
        await fromLoopback(1, 'port');
        const seen = await inTask(`${testStack.name}-web`, 'cat /tmp/requests');
        expect(tagsIn(seen, `visitor${host}`)).toEqual([`w-visitor${host}-copy-port`]);
      });

      it('ends without a trace, and without a late write', async () => {
        const ports = testStack.ports.map((port) => `${port.host}`);
        const kinds = (await tracesOfTestStacks(lab, HOSTS, ports)).map((line) => line.split(' ')[0]);
        expect(kinds).toEqual(expect.arrayContaining(['container', 'mount', 'rule', 'port', 'file']));
        await taskOrg(['try', '--rm', testStack.name]);
        await expect.poll(() => tracesOfTestStacks(lab, HOSTS, ports), WAIT).toEqual([]);
        expect(await arrived(author)).toEqual([]);
      });
    });
  },
);
