import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { checkStackData } from '#features/applications/compose/service/stack-data.ts';
import { findDockerVolumes } from '#features/data/project-volumes/docker-volumes.ts';
import { stackFromText } from '#features/applications/compose/document.ts';
import { ListingEngine } from '#test/fixtures/docker-project.ts';
import { withEnvironment } from '#test/fixtures/environment.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

it('starts no new volume while Docker is too slow to say whether it has that data', { timeout: 60_000 }, async () => {
  const dir = mkdtempSync(join(tmpdir(), 'hung-engine-'));
  const engine = new ListingEngine(dir);
  await engine.listen();
  onTestFinished(() => {
    engine.close();
    rmSync(dir, { recursive: true });
  });
  const { state } = await recordsApi(15);
  const driver = { peer: { self: 'n1', state: () => state } };
  const context = { driver, transport: { connected: () => [] }, runtime: () => ({}) } as never;
  const volumes = { partsOf: async () => [], findInDocker: findDockerVolumes.bind(null, context) } as never;
  const compose = '{name: wiki, volumes: {a: {}}, services: {app: {image: app, volumes: ["a:/a"]}}}';
  const steps = stackFromText({ compose }).tasks.map(({ spec }) => ({ action: 'create', spec, changed: [] })) as never;
  const request = { services: ['app'], volumes: { wiki_a: { name: 'wiki_a' } } } as never;
  const check = () =>
    withEnvironment({ DOCKER_HOST: engine.host }, () =>
      checkStackData({ driver } as never, volumes, 'wiki', steps, request),
    );

  expect((await check()).leftData).toEqual([]);
  engine.hangs = true;
  await expect(check()).rejects.toThrow('wiki_a could start without its data, because Docker does not answer');
});
