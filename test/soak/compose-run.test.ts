import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { ExecResult } from '#chaos/scenario/hosts/types.ts';
import { until } from '#chaos/scenario/until.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// `compose run` and `compose pull` on three hosts. Commands are given on host 2; the registry listens on the loopback of host 1.

const REGISTRY = '127.0.0.1:5000';
const CLI = new URL('../../dist/task-org.js', import.meta.url).pathname;
const POLL = { timeout: 45_000, interval: 250 };
const idle = { image: BUSYBOX_IMAGE, command: ['sleep', '100000'], stop_grace_period: '0s' };
const on = (host: number) => ({ deploy: { placement: { constraints: [`node.name==node${host}`] } } });

describe.skipIf(lacks('lab', 'program:docker-registry', 'program:script'))(
  'compose run and pull',
  { timeout: 150_000 },
  () => {
    let lab: HostLab;
    let fleet: Fleet;
    const inside = (name: string): string => join(lab.homeInside, name);
    const docker = async (host: number, ...args: string[]) => (await lab.run(host, ['docker', ...args])).trim();
    const containers = (host: number, name: string) => docker(host, 'ps', '-qf', `name=taskorg-${name}`);

    function project(name: string, file: object) {
      mkdirSync(join(lab.paths(2).home, name), { recursive: true });
      writeFileSync(join(lab.paths(2).home, name, 'compose.yaml'), JSON.stringify(file));
      const env = {
        TASKORG_DATA_DIR: inside('task-org'),
        T: `${process.execPath} ${CLI}`,
        C: `${process.execPath} ${CLI} compose`,
      };
      /** `$C` is `task-org compose`, and `$T` is `task-org`. */
      const shell = (line: string): Promise<ExecResult> =>
        lab.exec(2, ['bash', '-c', line], { cwd: inside(name), env, timeoutMs: 60_000 });
      const output = async (line: string): Promise<string> => {
        const { code, stdout, stderr } = await shell(line);
        expect(code, `${line}: ${stdout}${stderr}`).toBe(0);
        return stdout;
      };
      return { shell, output };
    }

    beforeAll(async () => {
      lab = createHostLab({
        hosts: 3,
        dir: join(tmpdir(), 'torun'),
        prefix: 'torun',
        subnet: '10.163.0.0/24',
        docker: true,
      });
      fleet = fleetOnHosts(lab);
      await lab.up();
      await Promise.all([1, 2, 3].map((host) => lab.loadImage(host, busyboxImage())));
      const storage = { filesystem: { rootdirectory: inside('registry') } };
      writeFileSync(
        join(lab.paths(1).home, 'registry.yml'),
        JSON.stringify({ version: '0.1', storage, http: { addr: REGISTRY } }),
      );
      await lab.spawn(1, 'registry', ['docker-registry', 'serve', inside('registry.yml')]);
      const spawn = lab.spawn.bind(lab);
      lab.spawn = (host, name, command, options) =>
        spawn(host, name, ['env', '-u', 'TASKORG_IMAGES_REGISTRY', ...command], options);
      await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    }, 180_000);
    afterAll(async () => {
      fleet?.close();
      await lab?.down();
    });

    it('passes input, both outputs, signals and the exit code, and leaves nothing with --rm', async () => {
      const { shell, output } = project('io', {
        services: { app: { ...idle, ...on(3), volumes: ['./compose.yaml:/c:ro'] } },
      });
      const streams = await shell(
        `echo in | $C run --rm -e A=b -w /tmp app sh -c 'cat; echo $A $PWD; test -s /c && echo err >&2; exit 7'`,
      );
      expect(streams).toMatchObject({ code: 7, stdout: 'in\nb /tmp\n', stderr: expect.stringMatching(/^err$/m) });
      await output('head -c 8000000 /dev/urandom >big; $C run --rm app cat <big | (sleep 3; cmp - big)');
      expect(await shell('$C run --rm app nothing')).toMatchObject({
        code: 1,
        stdout: '',
        stderr: expect.stringContaining('not found'),
      });
      const trap = `sh -c 'trap "exit 9" TERM; echo up; sleep 60 & wait'`;
      expect(
        (await shell(`$C run --rm app ${trap} >o & until [ -s o ]; do sleep .1; done; kill $!; wait $!`)).code,
      ).toBe(9);
      writeFileSync(
        join(lab.paths(2).home, 'io', 'tty.sh'),
        `stty rows 31 cols 97
      (until [ -e resize ]; do sleep .1; done; stty -F /dev/tty cols 55) &
      $C run --rm app sh -c 'trap "stty size; exit 5" INT; sleep 1; stty size; while :; do sleep 1; done'`,
      );
      const keys = String.raw`(until grep -q '31 97' t; do sleep .1; done; touch resize; sleep 2; printf '\003'; sleep 3)`;
      expect(await shell(`touch t; ${keys} | timeout 40 script -qefc 'bash tty.sh' t`)).toMatchObject({
        code: 5,
        stdout: expect.stringContaining('31 55'),
      });
      await shell(
        `$C run --rm app sh -c 'echo up; cat' >k < <(sleep 8) & until [ -s k ]; do sleep .1; done; kill -9 $!`,
      );
      await expect.poll(() => output('$T ps -aq'), POLL).toBe('');
      await expect.poll(() => docker(3, 'ps', '-aq'), POLL).toBe('');
      await expect.poll(() => docker(3, 'volume', 'ls', '-q'), POLL).toBe('');
    });

    it('ends an attached up with the services, and takes the exit code of one', async () => {
      const exits = (code: number) => ({ image: BUSYBOX_IMAGE, command: ['sh', '-c', `echo done; exit ${code}`] });
      const services = { db: idle, job: exits(0), tests: { ...exits(4), depends_on: ['db'] } };
      const { shell, output } = project('ci', { services });
      expect(await output('$C up job')).toMatch(/job-1 \| done\njob-1 exited with code 0\n$/);
      const result = { code: 4, stdout: expect.stringContaining('tests-1 | done') };
      expect(await shell('$C up --no-deps --exit-code-from tests tests')).toMatchObject(result);
      expect(await output('$C ps -a --services')).toBe('job\ntests\n');
      expect(await shell('$C up --exit-code-from tests db tests')).toMatchObject(result);
      expect(await output('$C ps --status running -q')).toBe('');
      await output('$C down');
    });

    it.for([
      ['own', {}, {}],
      ['shared', {}, { peer: { ...idle, volumes: ['data:/data'] } }],
      ['replicated', { 'x-task-org': { replication: 'sync' } }, {}],
    ] as const)('writes to the %s volume of a service that is new, running or stopped', async ([name, top, others]) => {
      const tool = { ...idle, profiles: ['tools'], volumes: ['data:/data'], depends_on: ['app'] };
      const services = { app: { ...idle, volumes: ['data:/data'] }, tool, ...others };
      const { shell, output } = project(name, { ...top, services, volumes: { data: {} } });
      const append = (service: string, word: string, code = 0) =>
        shell(`$C run --rm ${service} sh -c 'echo ${word} >>/data/f; exit ${code}'`);
      expect(await append('app', 'new')).toMatchObject({ code: 0, stdout: '' });
      expect(await output('$T ps -aq')).toBe('');
      await output('$C up -d && $C exec app touch /mine');
      const handle = async () => JSON.parse(await output('$C ps --format json app')).handle;
      const before = await handle();
      expect(await append('tool', 'running')).toMatchObject({ code: 0, stdout: '' });
      expect(await handle()).toBe(before);
      await output('$C stop');
      expect(await append('app', 'stopped', 3)).toMatchObject({ code: 3, stdout: '' });
      expect(await output('$C ps -q')).toBe('');
      await output('$C start');
      const { node } = JSON.parse(await output('$C ps --format json app'));
      await output(`$T migrate ${name}-app --to ${node === 'node1' ? 'node3' : 'node1'} && $C up -d`);
      expect(await output('$C exec app cat /data/f')).toBe('new\nrunning\nstopped\n');
      await output('$C down -v');
    });

    it('upgrades the services whose tag has moved, forwards or back, and only at up', async () => {
      await docker(1, 'create', '--name', 'base', BUSYBOX_IMAGE, 'true');
      for (const version of ['one', 'two'])
        await docker(1, 'commit', '--change', `ENV VERSION=${version}`, 'base', `v:${version}`);
      const publish = async (name: string, version: string): Promise<void> => {
        for (const args of [['tag', `v:${version}`], ['push'], ['rmi']])
          await docker(1, ...args, `${REGISTRY}/${name}`);
      };
      for (const name of ['a', 'b']) await publish(name, 'one');
      const services = {
        a: { ...idle, ...on(3), image: `${REGISTRY}/a` },
        b: { ...idle, ...on(3), image: `${REGISTRY}/b`, pull_policy: 'daily' },
      };
      const { shell, output } = project('tags', { services });
      const version = (name: string) => output(`$C exec ${name} sh -c 'echo -n $VERSION'`);
      expect((await shell('$C up -d --pull never')).stderr).toContain('its pull policy is never');
      await output('$C pull && $C up -d');
      const first = await containers(3, 'tags-a');
      for (const name of ['a', 'b']) await publish(name, 'two');
      expect(await shell('$C pull -q')).toEqual({ code: 0, stdout: '', stderr: '' });
      expect(await containers(3, 'tags-a')).toBe(first);
      expect(await output('$C up -d')).toBe('tags-a update (image)\ntags-b unchanged\n');
      expect(await version('a')).toBe('two');
      await publish('a', 'one');
      await output('$C up -d --pull always');
      expect([await version('a'), await version('b')]).toEqual(['one', 'two']);
      await output('$C down');
      const missing = project('tags', { services: { a: { image: `${REGISTRY}/none` } } });
      expect(await missing.shell('$C pull')).toMatchObject({ code: 1, stderr: expect.stringContaining('cannot pull') });
      await missing.output('$C pull --ignore-pull-failures');
    });

    it('repairs a service that keeps crashing, and keeps the writes of a run that down ends', async () => {
      const command = ['sh', '-c', 'test -e /data/ok && exec sleep 100000'];
      const services = { app: { ...idle, command, restart: 'on-failure', volumes: ['data:/data'] } };
      const { shell, output } = project('crash', { services, volumes: { data: {} } });
      await shell('$C up -d --wait-timeout 5');
      await expect.poll(async () => JSON.parse(await output('$C ps --format json')).restarts, POLL).toBeGreaterThan(1);
      await output(`$C run --rm app sh -c 'sleep 3; touch /data/ok' && $C up --wait && $C stop`);
      await output(`$C run -d --name late app sh -c 'echo late >/data/ok; echo written; sleep 100000'`);
      await expect.poll(() => output('$T logs late'), POLL).toBe('written\n');
      expect(await shell('$C up -d')).toMatchObject({ code: 1, stderr: expect.stringContaining('task-org stop late') });
      await output('$C down && $C up -d');
      expect(await output('$C exec app cat /data/ok')).toBe('late\n');
      await output('$C down -v');
    });

    it('lists a detached run, and does not repeat it after its machine is lost', async () => {
      const { output } = project('lost', { services: { app: { ...idle, ...on(3), ports: ['8080:80'] } } });
      expect(await output('$C run -d --name once app')).toBe('once\n');
      expect(await output('$C up -d --remove-orphans && $C ps -a')).toMatch(/^once +app .* running/m);
      await lab.kill(3);
      const state = async () => JSON.parse(await output('$T ps -a --format json -f name=once')).state;
      await expect.poll(state, POLL).toBe('stopped');
      await lab.start(3);
      await fleet.restart(3);
      await until('the service runs again', 60_000, () => containers(3, 'lost-app'));
      expect(await containers(3, 'once')).toBe('');
      expect(await output('$C down')).toContain('once removed');
    });
  },
);
