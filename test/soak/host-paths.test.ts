import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Each host has its own /var/lib and /etc. Where a container runs and what it sees is asked of the engines.

const HOSTS = [1, 2, 3];
const TEST_MS = 150_000;
const WAIT_MS = 60_000;
const CONFIG = '/etc/peer.yaml';
const ROOT = '/var/lib/apps';
let lab: HostLab;
let fleet: Fleet;

const shell = (host: number, script: string): Promise<string> => lab.run(host, ['sh', '-c', script]);
const allow = (host: number, line: string) => shell(host, `echo '${line}' >${CONFIG}.new; mv ${CONFIG}.new ${CONFIG}`);

/** All output, and `FAILED` after an error. */
async function taskOrg(host: number, args: readonly string[], input = ''): Promise<string> {
  const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
  const command = [...program, '--data-dir', join(lab.homeInside, 'task-org'), ...args];
  const { code, stdout, stderr } = await lab.exec(host, command, { input, timeoutMs: TEST_MS });
  return `${stdout}${stderr}${code === 0 ? '' : 'FAILED'}`;
}

/** Appends to /data/log when it is stopped, if it can: a write that only a copy made after the stop has. */
const service = (...volumes: string[]) => ({
  image: BUSYBOX_IMAGE,
  command: ['sh', '-c', 'trap "echo stopped >>/data/log; exit" TERM; sleep 999 & wait'],
  volumes,
});

function project(name: string, services: object, rest: object = {}) {
  const file = JSON.stringify({ name, services, ...rest });
  const compose = (host: number, ...args: string[]) => taskOrg(host, ['compose', '-f', '-', ...args], file);
  const up = async (host: number, ...args: string[]): Promise<string> => {
    const output = await compose(host, 'up', '-d', ...args);
    expect(output).not.toContain('FAILED');
    return output;
  };
  return { compose, up };
}

async function containers(task: string): Promise<{ host: number; id: string }[]> {
  const found = HOSTS.filter((host) => lab.isUp(host)).map(async (host) =>
    (await shell(host, `docker ps -q -f name=taskorg-${task}-`)).split('\n').flatMap((id) => (id ? { host, id } : [])),
  );
  return (await Promise.all(found)).flat();
}
const hostsOf = async (stack: string): Promise<number[]> => (await containers(stack)).map(({ host }) => host);

const inside = (task: string, script: string): Promise<string> =>
  until(
    `${script} in ${task}`,
    WAIT_MS,
    async () => {
      const [one] = await containers(task);
      return one && (await lab.run(one.host, ['docker', 'exec', one.id, 'sh', '-c', script])).trim();
    },
    300,
  );

describe.skipIf(lacks('soak', 'lab'))('host paths', { timeout: TEST_MS }, () => {
  beforeAll(async () => {
    lab = createHostLab({
      hosts: HOSTS.length,
      dir: join(tmpdir(), 'tohp'),
      prefix: 'tohp',
      subnet: '10.162.0.0/24',
      docker: true,
    });
    fleet = fleetOnHosts(lab, () => ['--config', CONFIG]);
    await lab.up();
    await Promise.all(HOSTS.flatMap((host) => [lab.loadImage(host, busyboxImage()), allow(host, `allow: [${ROOT}]`)]));
    await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  }, TEST_MS);
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') process.stdout.write(await taskOrg(1, ['ps', '-a', '--no-trunc']));
  });
  afterAll(async () => {
    fleet.close();
    await lab.down();
  }, TEST_MS);

  it('a missing path is created on one machine, for all replicas and readers; time zone files need no entry', async () => {
    await Promise.all(
      HOSTS.map((host) => shell(host, 'rm -f /etc/timezone /etc/localtime; echo zone >/etc/localtime')),
    );
    const zone = ['/etc/localtime:/etc/localtime:ro', '/etc/timezone:/etc/timezone:ro'];
    const { up, compose } = project('fresh', {
      app: { ...service(`${ROOT}/fresh/db:/data`, ...zone), scale: 2 },
      reader: service(`${ROOT}/fresh:/all:ro`),
    });
    await up(1);
    const [home = 0] = await hostsOf('fresh');
    expect(await hostsOf('fresh')).toEqual([home, home, home]);
    expect(await inside('fresh-app', 'echo one >/data/row; cat /etc/localtime')).toBe('zone');
    expect(await inside('fresh-reader', 'cat /all/db/row')).toBe('one');
    for (const host of HOSTS)
      expect(await shell(host, `ls -d ${ROOT}/fresh /etc/timezone 2>/dev/null; true`)).toBe(
        host === home ? `${ROOT}/fresh\n` : '',
      );
    await compose(1, 'down');
  });

  it("services keep their machine's time zone and loopback port after a move, and one that uses the machine stays", async () => {
    await shell(2, 'rm -f /etc/localtime; echo home >/etc/localtime');
    const web = {
      ...service('/etc/localtime:/etc/localtime:ro'),
      command: 'busybox httpd -f -p 80 -h /etc',
      stop_signal: 'SIGKILL',
      ports: ['127.0.0.1:8099:80'],
    };
    const agent = { ...service(), extra_hosts: ['host.docker.internal:host-gateway'] };
    const zoneOn = async (host: number): Promise<string> =>
      (await lab.exec(host, ['curl', '-sm', '2', '--noproxy', '*', 'http://127.0.0.1:8099/localtime'])).stdout.trim();
    // As an earlier release deployed it.
    const earlier = project('tied', { web, agent }, { 'x-task-org': { loopbackOnEveryMachine: false } });
    expect(await earlier.up(2)).toContain('agent stays on node2');
    const { up, compose } = project('tied', { web, agent });
    await up(1);
    expect(await hostsOf('tied-agent')).toEqual([2]);
    expect(await taskOrg(1, ['what-if', 'node2'])).toContain('host.docker.internal leads to that machine');
    expect(await taskOrg(1, ['status'])).toContain('tied-agent on node2, without failover');
    for (const host of [2, 3]) {
      if ((await hostsOf('tied-web')).join() !== `${host}`)
        expect(await taskOrg(1, ['migrate', 'tied-web', '--to', `node${host}`])).not.toContain('FAILED');
      await expect.poll(() => Promise.all([zoneOn(1), zoneOn(2)]), { timeout: WAIT_MS }).toEqual(['', 'home']);
      expect(await hostsOf('tied-web')).toEqual([host]);
    }
    await compose(1, 'down');
  });

  it('up asks when several machines have files, and follows the answer', async () => {
    for (const host of [2, 3]) await shell(host, `mkdir -p ${ROOT}/two; echo ${host} >${ROOT}/two/row`);
    const { up, compose } = project('two', { a: service(`${ROOT}/two:/data`), b: service(`${ROOT}/two:/data`) });
    expect(await compose(1, 'up', '-d')).toMatch(/node2 \(.*1 entry.*node3 \(.*1 entry.*--binds-on NODE.*FAILED/s);
    await up(1, '--binds-on', 'node3');
    expect(await hostsOf('two')).toEqual([3, 3]);

    expect(await taskOrg(1, ['migrate', 'two-b', '--to', 'node2', '--without-data'])).not.toContain('FAILED');
    expect(await inside('two-b', 'cat /data/row')).toBe('2');
    const before = await containers('two');
    expect(await up(1)).toContain('they are on different machines');
    expect(await containers('two')).toEqual(before);
    await up(1, '--binds-on', 'node2');
    await until('both run on node2', WAIT_MS, async () => (await hostsOf('two')).join() === '2,2', 300);
    await compose(1, 'down');
  });

  it('the allow-list follows the configuration file', async () => {
    await allow(2, `allow: [${ROOT}, /var/lib/late]`);
    const run = [
      'run',
      '--name',
      'late',
      '--constraint',
      'node.name==node3',
      '-v',
      '/var/lib/late:/data',
      BUSYBOX_IMAGE,
      'sleep',
      '999',
    ];
    await until('the task is accepted', WAIT_MS, async () => !(await taskOrg(1, run)).includes('no machine allows'));
    expect(await containers('late')).toEqual([]);
    await allow(3, `allow: [${ROOT}, /var/lib/late]`);
    await inside('late', 'echo one >/data/row');
    expect(await shell(3, 'cat /var/lib/late/row')).toBe('one\n');

    const reports = (text: string) =>
      until(text, WAIT_MS, async () => (await taskOrg(1, ['node', 'inspect', 'node3'])).includes(text));
    const running = await containers('late');
    await allow(3, 'allow: [/var/lib/late');
    await reports('the previous allow-list stays in force');
    expect(await taskOrg(3, ['config', 'show'])).toContain('/var/lib/late');
    await allow(3, `allow: [${ROOT}]`);
    await reports('no longer covers late');
    expect(await containers('late')).toEqual(running);
    await taskOrg(1, ['rm', '-f', 'late']);
  });

  it('a stack is backed up and restored as a whole, with a group and a replicated volume', async () => {
    const db = { ...service('rows:/data'), 'x-task-org': { replication: 'sync' } };
    const services = { db, app: service('files:/data'), worker: service('files:/data') };
    const { up, compose } = project('all', services, { volumes: { rows: {}, files: {} } });
    const write = (text: string) =>
      Promise.all(['all-db', 'all-app'].map((task) => inside(task, `echo ${text} >/data/row; sync`)));
    const read = () => Promise.all(['all-db', 'all-worker'].map((task) => inside(task, 'cat /data/row')));
    function follow(output: string): Promise<string> {
      const [, hint = ''] = /task-org (restore --stack .*)/.exec(output) ?? [];
      expect(hint, output).not.toBe('');
      return taskOrg(1, [...hint.split(' '), '--yes']);
    }
    await up(1);
    await write('old');
    const saved = await taskOrg(1, ['backup', 'now', '--stack', 'all']);
    await write('new');
    const restored = await follow(saved);
    expect(await read(), restored).toEqual(['old', 'old']);
    const undone = await follow(restored);
    expect(await read(), undone).toEqual(['new', 'new']);
    await compose(1, 'down');
  });

  it('an import takes all writes from the machine that has them, and the volume outlives down and that machine', async () => {
    const path = `${ROOT}/vault`;
    await shell(
      2,
      `mkdir -p ${path}/sub; echo 42 >${path}/row; echo a >${path}.conf; chown -R 70:70 ${path}; chmod 750 ${path}`,
    );
    const services = {
      app: service(`${path}:/data`, `${path}.conf:/conf`, 'own:/own'),
      reader: service(`${path}/sub:/sub:ro`),
    };
    const { up, compose } = project('vault', services, { volumes: { own: {} } });
    await up(1);
    expect(await hostsOf('vault')).toEqual([2, 2]);
    await inside('vault-app', 'echo own >/own/row');
    expect(await up(1, '--dry-run')).toContain(`up --import-binds turns ${path}, ${path}.conf into volumes`);
    expect(await up(2, '--dry-run', '--import-binds')).toContain(
      `Would import ${path} from node2, after stopping app, reader`,
    );
    expect(await compose(1, 'up', '-d', '--import-binds')).toMatch(/are on node2, not on this machine.*FAILED/s);

    await shell(2, `docker run -d --name other -v ${path}:/data ${BUSYBOX_IMAGE} sleep 999`);
    expect(await compose(2, 'up', '-d', '--import-binds')).toMatch(/in use by the container other.*FAILED/s);
    await shell(2, 'docker rm -f other');
    await inside('vault-app', 'rm -f /data/log');

    await up(2, '--import-binds');
    expect(await inside('vault-app', 'echo $(cat /data/row /data/log /conf /own/row; stat -c %u:%a /data)')).toBe(
      '42 stopped a own 70:750',
    );
    await inside('vault-app', 'echo 43 >/data/row; echo seen >/data/sub/file');
    expect(await inside('vault-reader', 'cat /sub/file')).toBe('seen');
    expect(await up(2, '--import-binds')).not.toMatch(/update|create|restart/);
    expect(await shell(2, `cat ${path}/row; touch ${path}/own`)).toBe('43\n');
    expect(await up(2, '--import-binds')).not.toMatch(/update|create|restart/);
    expect(await up(2)).not.toMatch(/update|create|restart/);
    await compose(1, 'down');
    await up(3);
    expect(await inside('vault-app', 'echo $(cat /data/row; ls /data)')).toBe('43 log own row sub');

    await inside('vault-app', 'echo 44 >/data/row');
    await taskOrg(1, ['backup', 'now', '--stack', 'vault']);
    const [victim = 0] = await hostsOf('vault');
    fleet.setReachable([victim], false);
    await lab.kill(victim);
    expect(await inside('vault-app', 'cat /data/row')).toBe('44');
  });
});
