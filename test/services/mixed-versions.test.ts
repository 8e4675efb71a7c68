import Fastify from 'fastify';
import { expect, it } from 'vitest';
import { createState } from '../../src/core/state/state.ts';
import { VERSION_SETTING } from '../../src/model/cluster-version.ts';
import { nodeId } from '../../src/model/ids.ts';
import type { PeerRecord } from '../../src/model/records.ts';
import { KNOWS_BACKUPS, KNOWS_DRILLS_AND_JOBS } from '../../src/model/wire.ts';
import type { ApiContext } from '../../src/services/api/context.ts';
import { compileValidator } from '../../src/services/api/openapi.ts';
import { parseTask, taskRoutes } from '../../src/services/api/routes-tasks.ts';
import { init, story, submit as submission } from '../core/state/fixtures.ts';

// During a rolling upgrade nothing is accepted that the oldest peer could not read in its log.

const [old, gone] = [nodeId('n2'), nodeId('n3')];

async function submit(wireVersion: number, document: object): Promise<{ code: number; text: string }> {
  const state = createState();
  state.peers.set(old, { nodeId: old, name: 'node2' } as PeerRecord);
  const facts = new Map([
    [old, { nodeId: old, name: 'node2', agentVersion: '0.2.0', wireVersion }],
    [gone, { nodeId: gone, name: 'node3', agentVersion: '0.1.0', wireVersion: 1 }],
  ]);
  const ctx = {
    self: nodeId('n1'),
    images: { resolve: async (spec: unknown) => spec },
    clock: { wall: () => 1 },
    random: { bytes: (n: number) => new Uint8Array(n) },
    driver: {
      peer: { state: () => state, facts: () => facts },
      submit: async () => ({ ok: true, index: 7, result: { ok: true }, copies: 2 }),
    },
  } as unknown as ApiContext;
  const app = Fastify();
  app.setValidatorCompiler(compileValidator);
  taskRoutes(app, ctx);
  const answer = await app.inject({ method: 'POST', url: '/tasks', payload: document });
  await app.close();
  return { code: answer.statusCode, text: answer.body };
}

it('a task with backup waits until every peer of the cluster knows backups', async () => {
  const task = { name: 'db', image: 'redis', volumes: ['data:/data'] };
  const refused = await submit(KNOWS_BACKUPS - 1, task);
  expect(refused.text).toContain('node2 runs version 0.2.0, which knows no backups');
  expect(refused.code).not.toBe(200);
  expect(await submit(KNOWS_BACKUPS - 1, { ...task, backup: 'off' })).toMatchObject({ code: 200 });
  expect(await submit(KNOWS_BACKUPS, task)).toMatchObject({ code: 200 });
});

it('so does a task of a job', async () => {
  const task = { name: 'web', image: 'nginx', job: 'shop' };
  expect((await submit(KNOWS_DRILLS_AND_JOBS - 1, task)).text).toContain('which knows no jobs');
  expect(await submit(KNOWS_DRILLS_AND_JOBS, task)).toMatchObject({ code: 200 });
});

it('a submission that is repeated after the upgrade is the same task, although the defaults have changed', () => {
  const { state, run } = story(init);
  const peer = { state: () => state, facts: () => new Map() };
  const ctx = { admit: (spec: unknown) => spec, driver: { peer } } as unknown as ApiContext;
  const document = { name: 'db', image: 'redis', volumes: ['data:/data'], stopSignal: 'SIGTERM' };
  const send = (id: string, changes = {}) =>
    run(submission(id, parseTask(ctx, { ...document, ...changes }, id))).result;
  expect(send('first').ok).toBe(true);
  run({ type: 'setting.set', key: VERSION_SETTING, value: '8' });
  expect(send('first').ok).toBe(true);
  expect(send('first', { image: 'valkey' })).toMatchObject({ code: 'already_exists' });
  expect(parseTask(ctx, document, 'second').backup?.tiers).toBeDefined();
});
