import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, test } from 'vitest';
import { EngineApi } from '#test/fixtures/plain-engine-api.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { testEngine } from '#test/fixtures/docker-engine.ts';
import { BUSYBOX, importBusybox } from '#test/fixtures/images.ts';
import { skipWithoutEngine } from '#test/fixtures/prerequisites.ts';

// An image that no registry has, taken along into a cluster whose engine lacks it.

const engine = await testEngine();

if (engine === undefined) skipWithoutEngine('an export with images');
else
  describe('an export with images', { timeout: 240_000 }, () => {
    const home = mkdtempSync(join(tmpdir(), 'task-org-off-'));
    const api = new EngineApi(engine.socketPath);
    let cluster: TestCluster | undefined;
    afterAll(async () => {
      await cluster?.cli(1, ['rm', '-f', '--volumes', 'shop']);
      await cluster?.dispose();
      api.close();
      await engine.stop();
      rmSync(home, { recursive: true, force: true });
    });

    async function begin(): Promise<TestCluster> {
      const begun = new TestCluster();
      cluster = begun;
      begun.extras.set(1, { args: ['--runtime', 'docker'], env: { DOCKER_HOST: `unix://${engine?.socketPath}` } });
      await begun.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'docker', seed: 'test' });
      return begun;
    }
    const ok = async (on: TestCluster, ...args: string[]): Promise<string> => {
      const ran = await on.cli(1, args);
      expect(ran, args.join(' ')).toMatchObject({ code: 0 });
      return ran.stdout;
    };
    const options = ['--key-file', join(home, 'key'), '--format', 'json'];

    test('brings a container back, with its image and its volume', async () => {
      await importBusybox(engine.socketPath);
      const lost = await begin();
      await lost.fleet.submit({
        ...{ name: 'shop', image: BUSYBOX, command: ['sleep', '1000000'], volumes: ['data:/data'] },
        ...{ onPartition: 'keep', backup: '1h' },
      });
      await lost.untilRunning(1, 'shop');
      // Only an architecture that was never configured, and a schedule, name these.
      for (const repo of ['spare', 'report']) await api.call('POST', `/images/${BUSYBOX}/tag?repo=${repo}&tag=1`);
      await lost.call(1, 'POST', '/v1/architectures', { name: 'spare', tasks: [{ name: 'api', image: 'spare:1' }] });
      await lost.call(1, 'POST', '/v1/jobs', {
        name: 'report',
        schedule: '@yearly',
        image: 'report:1',
        command: ['true'],
      });
      await ok(lost, 'exec', 'shop', 'sh', '-c', 'echo bread > /data/list');
      const run = async () =>
        JSON.parse(await ok(lost, 'backup', 'export', '--all', '--to', join(home, 'disk'), ...options)) as object;
      expect(await run()).toMatchObject({ tasks: 1, images: 3, problems: [] });
      // The engine says that the image is the same: it is not taken out once more.
      expect(await run()).toMatchObject({ images: 3, copiedBytes: 0 });
      await ok(lost, 'rm', '-f', '--volumes', 'shop');
      await lost.dispose();
      // Its pinned reference goes too.
      const { RepoTags } = (await api.call('GET', `/images/${BUSYBOX}/json`)) as { RepoTags: string[] };
      for (const tag of RepoTags) await api.call('DELETE', `/images/${tag}?force=true`);

      const found = await begin();
      expect(await ok(found, 'image', 'ls', '-q')).not.toContain(BUSYBOX);
      await ok(found, 'cluster', 'restore', '--from', join(home, 'disk'), ...options);
      await found.untilRunning(1, 'shop');
      expect(await ok(found, 'exec', 'shop', 'cat', '/data/list')).toBe('bread\n');
      expect((await ok(found, 'image', 'ls', '-q')).split('\n')).toEqual(
        expect.arrayContaining(['spare:1', 'report:1']),
      );
      await ok(found, 'rm', '-f', '--volumes', 'shop');
    });

    /** Gives the tag `notes:latest` to a new image with this VERSION. */
    async function build(version: string): Promise<void> {
      const { Id } = (await api.call('POST', '/containers/create', { Image: BUSYBOX, Cmd: ['true'] })) as {
        Id: string;
      };
      await api.call('POST', `/commit?container=${Id}&repo=notes&tag=latest`, { Env: [`VERSION=${version}`] });
      await api.call('DELETE', `/containers/${Id}`);
    }
    async function removeImages(pattern: RegExp): Promise<void> {
      const images = (await api.call('GET', '/images/json')) as { RepoTags: string[] | null }[];
      for (const tag of images.flatMap(({ RepoTags }) => RepoTags ?? []))
        if (pattern.test(tag)) await api.call('DELETE', `/images/${tag}?force=true`);
    }
    async function versionOf(on: TestCluster, task: string): Promise<string> {
      await on.untilRunning(1, task);
      return await ok(on, 'exec', task, 'sh', '-c', 'echo -n $VERSION');
    }

    test('brings each task back with its own version of a tag', async () => {
      const lost = cluster ?? expect.unreachable('no cluster');
      for (const name of ['first', 'second']) {
        await build(name);
        await lost.fleet.submit({ name, image: 'notes:latest', command: ['sleep', '1000000'], stopGrace: '0s' });
        expect(await versionOf(lost, name)).toBe(name);
      }
      const to = ['--key-file', join(home, 'key2'), '--format', 'json'];
      const run = async () => JSON.parse(await ok(lost, 'backup', 'export', '--all', '--to', join(home, 'two'), ...to));
      expect(await run()).toMatchObject({ tasks: 2, problems: [] });
      expect(await run()).toMatchObject({ copiedBytes: 0, problems: [] });
      await ok(lost, 'rm', '-f', 'first', 'second');
      await lost.dispose();
      await removeImages(/notes:/);

      const found = await begin();
      await ok(found, 'cluster', 'restore', '--from', join(home, 'two'), ...to);
      for (const name of ['first', 'second']) expect(await versionOf(found, name)).toBe(name);
      await ok(found, 'rm', '-f', 'first', 'second');
    });

    test('runs a build again after down, although no machine has its tag', async () => {
      const on = cluster ?? expect.unreachable('no cluster');
      await build('built');
      const text = 'services: {app: {image: notes, command: sleep 1000000, stop_grace_period: 0s, network_mode: none}}';
      const files = [{ path: 'compose.yaml', role: 'compose', text }];
      await on.call(1, 'PUT', '/v1/stacks/wiki/files', { files });
      expect(await versionOf(on, 'wiki-app')).toBe('built');
      await ok(on, 'compose', '-p', 'wiki', 'down');
      await removeImages(/^notes:/);
      await ok(on, 'compose', '-p', 'wiki', 'up', '--wait');
      expect(await versionOf(on, 'wiki-app')).toBe('built');
      await ok(on, 'compose', '-p', 'wiki', 'down');
    });
  });
