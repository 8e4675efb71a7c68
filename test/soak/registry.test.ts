import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { createImageCatalog } from '#adapters/docker/images/image-catalog.ts';
import { platformOf } from '#model/platform.ts';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab, DEFAULT_IMAGE_STORE, type HostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, buildLayeredImage, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { withEnvironment } from '#test/fixtures/environment.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Needs Debian's docker-registry and apache2-utils. The registry listens on the loopback of host 1; lab hosts have no route out.

const REGISTRY = '127.0.0.1:5000';
const WAIT_MS = 45_000;
const CLI = new URL('../../dist/task-org.js', import.meta.url).pathname;

describe.skipIf(lacks('lab', 'program:docker-registry', 'program:htpasswd'))(
  'images on hosts with a private registry',
  { timeout: 120_000 },
  () => {
    let lab: HostLab;
    let fleet: Fleet;
    const inside = (name: string): string => join(lab.homeInside, name);
    const write = (name: string, text: string): void =>
      writeFileSync(join(lab.paths(1).home, name), text, { mode: 0o700 });
    /** With a login that the peers do not see. */
    const docker = (host: number, ...args: string[]) =>
      lab.run(host, ['docker', '--config', inside('publisher'), ...args]);
    const cli = (args: string[], input = '') =>
      lab.run(1, [process.execPath, CLI, ...args], { input, env: { TASKORG_DATA_DIR: inside('task-org') } });
    const logIn = (config: string) =>
      lab.exec(1, ['docker', '--config', inside(config), 'login', '-u', 'ci', '--password-stdin', REGISTRY], {
        input: 'pass:word',
      });
    const build = (host: number, image: string, version: string) =>
      docker(host, 'commit', '--change', `ENV VERSION=${version}`, 'base', image);
    async function publish(name: string, version: string): Promise<string> {
      const image = `${REGISTRY}/${name}`;
      await build(1, image, version);
      await docker(1, 'push', image);
      await docker(1, 'rmi', image);
      return image;
    }
    function apply(name: string, image: string, host = 1): Promise<string> {
      const task = {
        name,
        image,
        command: ['sleep', '100000'],
        stopGrace: '0s',
        constraints: [`node.name==node${host}`],
      };
      return cli(['apply', '-f', '-'], JSON.stringify(task));
    }
    async function container(host: number, name: string): Promise<{ ImageID: string } | undefined> {
      const query = { filters: JSON.stringify({ name: [`taskorg-${name}-`] }) };
      return (
        await new EngineApi(lab.socketPath(host)).call<{ ImageID: string }[]>({
          method: 'GET',
          path: '/containers/json',
          query,
        })
      )[0];
    }
    const runningImage = async (host: number, name: string, not = ''): Promise<string> =>
      until(`${name} runs`, WAIT_MS, async () => {
        const id = (await container(host, name))?.ImageID;
        return id !== undefined && id !== not && id;
      });
    const envOf = (host: number, image: string) => docker(host, 'image', 'inspect', '-f', '{{.Config.Env}}', image);
    const errorOf = async (name: string) =>
      (await fleet.client(1).tasks()).items.find((task) => task.name === name)?.error;

    beforeAll(async () => {
      lab = createHostLab({
        hosts: 2,
        dir: join(tmpdir(), 'toregt'),
        prefix: 'toregt',
        subnet: '10.87.0.0/24',
        docker: true,
        // The two stores give one image different ids.
        imageStore: (host) => (host === 2 ? DEFAULT_IMAGE_STORE : 'overlay2'),
      });
      fleet = fleetOnHosts(lab);
      await lab.up();
      for (const host of [1, 2]) {
        await lab.loadImage(host, busyboxImage());
        await docker(host, 'create', '--name', 'base', BUSYBOX_IMAGE, 'true');
      }
      await lab.run(1, ['htpasswd', '-Bbc', inside('htpasswd'), 'ci', 'pass:word']);
      const auth = { htpasswd: { realm: 'test', path: inside('htpasswd') } };
      const storage = { filesystem: { rootdirectory: inside('registry') } };
      write('registry.yml', JSON.stringify({ version: '0.1', storage, http: { addr: REGISTRY }, auth }));
      await lab.spawn(1, 'registry', ['docker-registry', 'serve', inside('registry.yml')]);
      await until('the registry answers', WAIT_MS, async () => (await logIn('publisher')).code === 0);
      mkdirSync(join(lab.paths(1).home, '.docker'), { recursive: true });
      // The peers run with the default setting, and find credential helpers in their home directory.
      const spawn = lab.spawn.bind(lab);
      const launch = 'unset TASKORG_IMAGES_REGISTRY DOCKER_CONFIG; PATH=$HOME:$PATH exec "$@"';
      lab.spawn = (host, name, command, options) => spawn(host, name, ['sh', '-c', launch, 'sh', ...command], options);
      await fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    });
    afterAll(async () => {
      fleet?.close();
      await lab?.down();
    });

    it('asks for docker login, pulls after it, and keeps the version when the tag moves', async () => {
      await apply('shop', await publish('shop', 'one'));
      await expect
        .poll(() => errorOf('shop'), { timeout: WAIT_MS, interval: 250 })
        .toContain(`docker login ${REGISTRY}`);
      await logIn('.docker');
      await runningImage(1, 'shop');
      const pinnedOn = async (host: number) => (await docker(host, 'images', '-q', 'task-org.invalid/shop')).trim();
      // Host 2 cannot reach the registry.
      await until('a second machine has it', WAIT_MS, async () => (await pinnedOn(2)) !== '');
      await cli(['stop', 'shop']);
      await until('it is gone', WAIT_MS, async () => {
        await docker(1, 'container', 'prune', '-f', '--filter', 'label=org.task-org.task');
        return (await docker(1, 'ps', '-aqf', 'name=taskorg-shop')).trim() === '';
      });
      for (const host of [1, 2]) await docker(host, 'rmi', '-f', await pinnedOn(host));
      await publish('shop', 'two');
      await cli(['start', 'shop']);
      expect(await envOf(1, await runningImage(1, 'shop'))).toContain('VERSION=one');
    });

    it('pulls with a credential helper, and lists platforms with a login', async () => {
      write(
        'docker-credential-test',
        `#!/bin/sh\n[ "$(cat)" = ${REGISTRY} ] && echo '{"Username":"ci","Secret":"pass:word"}'\n`,
      );
      write('.docker/config.json', JSON.stringify({ credHelpers: { [REGISTRY]: 'test' } }));
      const image = await publish('helped', 'three');
      await apply('helped', image);
      expect(await envOf(1, await runningImage(1, 'helped'))).toContain('VERSION=three');
      const catalog = createImageCatalog(lab.socketPath(1));
      const signal = AbortSignal.timeout(WAIT_MS);
      const version = await catalog.identify(image, signal);
      const login = { DOCKER_CONFIG: join(lab.paths(1).home, 'publisher') };
      expect(await withEnvironment(login, () => catalog.registryPlatforms(version?.repoDigest ?? '', signal))).toEqual([
        platformOf(process.arch),
      ]);
      const task = (await fleet.client(1).tasks()).items.find(({ name }) => name === 'helped');
      expect(await catalog.runningImage(task?.id ?? '', 1, signal)).toMatchObject({ id: version?.id });
    });

    it('picks up a tag rebuilt on another machine with apply and restart, and push replaces a stale one', async () => {
      const image = `${REGISTRY}/unpublished`;
      await build(1, image, 'a');
      await apply('app', image);
      const first = await runningImage(1, 'app');
      expect(await apply('app', image)).toContain('unchanged');
      await build(2, image, 'b');
      expect(await apply('app', image)).toContain('updated');
      const second = await runningImage(1, 'app', first);
      expect(await envOf(1, second)).toContain('VERSION=b');
      await build(2, image, 'c');
      await cli(['restart', 'app']);
      expect(await envOf(1, await runningImage(1, 'app', second))).toContain('VERSION=c');
      expect(await cli(['image', 'push', image, 'node1'])).toContain('replaces');
      expect(await envOf(1, image)).toContain('VERSION=c');
      expect(await cli(['image', 'push', image, 'node1', 'node2'])).not.toContain('replaces');
    });

    it('neither places nor copies an image of another architecture', async () => {
      const image = `${REGISTRY}/foreign`;
      const input = buildLayeredImage(
        `${image}:latest`,
        [[{ kind: 'directory', path: 'bin', mode: 0o755 }]],
        ['sh'],
        's390x',
      );
      await lab.run(1, ['docker', 'load'], { input });
      await apply('foreign', image);
      await expect
        .poll(() => errorOf('foreign'), { timeout: WAIT_MS, interval: 250 })
        .toContain('built for linux/s390x');
      await expect(cli(['image', 'push', image, 'node2'])).rejects.toThrow('cannot run');
    });
  },
);
