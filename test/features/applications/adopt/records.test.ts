import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it, onTestFinished } from 'vitest';
import { adoptions, withoutUnadoptedPorts } from '#core/state/adoptions.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { keepsContainer } from '#core/state/restarts.ts';
import { adoptCore, endAdoption } from '#features/applications/adopt/core.ts';
import { holdersVersion, removeStack } from '#features/applications/compose/core.ts';
import { withChoices } from '#features/applications/compose/translate/adoption.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { createVolume, openVolume } from '#features/data/replication/core/commands.ts';
import { dataSetOf } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { metaOf } from '#services/api/context.ts';
import { assign, commit, desire, rootOf, taken } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { load } from '#test/features/applications/compose/project.ts';
import { listOperations } from '#core/state/operations.ts';
import { Journal } from '#features/applications/adopt/moves/journal.ts';
import { MoveWatcher } from '#features/applications/adopt/moves/watcher.ts';
import { SILENT_LOG } from '#ports/log.ts';

const FILE = `services:
  db: {image: pg, ports: ["5432:5432"], volumes: ["./pgdata:/data"]}
  web: {image: web, ports: ["127.0.0.1:80:80"]}`;
const CHOICES = { replication: true, binds: [{ path: 'pgdata', as: 'replicated' as const }], volumes: [] };
const SET = dataSetOf('shop-db', 0);
const id = (digit: string) => digit.repeat(32);
const generationOf = ({ slots }: TaskRecord) => slots[0]?.generation ?? expect.unreachable('no slot');

async function shop(version = 11, file = FILE) {
  const api = await recordsApi(version);
  const { call, ctx, run, state, task } = api;
  const documents = (project: ReturnType<typeof load>) => translateProject(project).tasks.map((one) => one.document);
  const deployment = { tasks: documents(withChoices(load(file), CHOICES)), hasAdoptionChoices: true };
  const up = (fields: object = {}) => call('PUT', '/stacks/shop', { ...deployment, ...fields });
  return {
    ...api,
    up,
    phase: () => adoptions.get(state, 'shop')?.phase,
    begin: (attempt: string) => call('PUT', '/stacks/shop/adoption', { attempt, choices: CHOICES, deployment }),
    start: (attempt: string, basis = holdersVersion(state, 'shop')) =>
      up({ adoption: { step: 'start', attempt, basis } }),
    end: (attempt: string, outcome: 'cancelled' | 'failed' | 'adopted') =>
      run(endAdoption.create(metaOf(ctx), { stack: 'shop', attempt, outcome })),
    down: (data: boolean) => run(removeStack.create(metaOf(ctx), { name: 'shop', data })),
    mount: () => {
      expect(run(assign(task('shop-db').id, 0, generationOf(task('shop-db')).g + 1, 'n1')).ok).toBe(true);
      expect(run(createVolume.create(metaOf(ctx), { set: SET, id: id('1'), mountId: id('2') })).ok).toBe(true);
    },
    ports: () => withoutUnadoptedPorts(state, task('shop-db').spec).ports.map(({ host }) => host),
  };
}

describe('the records of an adoption', () => {
  it('replace holders by the services in place, and open ports only at the end', async () => {
    const { begin, end, mount, phase, ports, start, task, up } = await shop();
    expect(await begin('a')).toEqual({ items: [] });
    for (const name of ['shop-db', 'shop-web'])
      expect(task(name).spec).toMatchObject({ volumesOnly: true, ports: [], constraints: ['node.id==n1'] });
    mount();
    const { id: taskId, slots } = task('shop-db');
    expect(await start('a')).toMatchObject({ changed: true });
    expect(task('shop-db')).toMatchObject({ id: taskId, slots, spec: { constraints: [], service: 'db' } });
    expect([task('shop-db').update, task('shop-db').rollout], 'nothing to roll back to').toEqual([
      undefined,
      undefined,
    ]);
    expect([phase(), ports()]).toEqual(['starting', []]);
    end('a', 'adopted');
    expect([phase(), ports()]).toEqual(['adopted', [5432]]);
    expect(task('shop-web').spec.ports).toMatchObject([{ hostIp: '127.0.0.1', everyMachine: true }]);
    expect(await up()).toMatchObject({ changed: false });
  });

  it.each([
    [11, 'assigned'],
    [12, 'pending'],
  ])('of version %i leave the slot of a service that stays stopped %s', async (version, kind) => {
    const { begin, mount, state, task, up } = await shop(version);
    await begin('a');
    mount();
    await up({
      keepStopped: ['shop-db'],
      adoption: { step: 'start', attempt: 'a', basis: holdersVersion(state, 'shop') },
    });
    expect(task('shop-db')).toMatchObject({ desired: 'stopped', slots: [{ state: { kind } }] });
  });

  it('leave a job that had completed under Docker finished, so that its dependent starts without it', async () => {
    const file = `${FILE}
  init: {image: init}
  app: {image: app, depends_on: {init: {condition: service_completed_successfully}}}`;
    const { begin, mount, state, task, up } = await shop(15, file);
    await begin('a');
    mount();
    await up({
      keepStopped: ['shop-init'],
      adoption: { step: 'start', attempt: 'a', basis: holdersVersion(state, 'shop') },
    });
    expect(task('shop-init')).toMatchObject({
      desired: 'running',
      slots: [{ state: { kind: 'finished', exitCode: 0 } }],
    });
  });

  it('refuse a start that arrives after its attempt was cancelled or replaced', async () => {
    const { begin, end, phase, start } = await shop();
    await begin('a');
    end('a', 'cancelled');
    expect((await start('a')).error.message).toContain('cancelled');
    await begin('b');
    end('a', 'cancelled');
    expect((await start('a')).error.message).toContain('cancelled');
    await start('b');
    end('b', 'cancelled');
    expect(phase()).toBe('starting');
  });

  it('refuse a start if a volume was mounted again after the copy', async () => {
    const { begin, ctx, mount, run, start, state } = await shop();
    await begin('a');
    mount();
    const basis = holdersVersion(state, 'shop');
    run(openVolume.create(metaOf(ctx), { set: SET, id: id('1'), revision: 1, mountId: id('3'), drop: [] }));
    expect((await start('a', basis)).error.message).toContain('mounted again');
  });

  it('keep up from running a partial or outdated copy, until down -v', async () => {
    const { begin, down, end, run, start, state, task, up } = await shop();
    await begin('a');
    expect((await up()).error.message).toContain('only a part of its data');
    down(false);
    expect((await up()).error.message).toContain('only a part of its data');
    await begin('b');
    await start('b');
    expect((await up()).error.message).toContain('is being adopted');
    end('b', 'failed');
    end('b', 'adopted');
    const replica = { taskId: task('shop-db').id, slot: 0, generation: generationOf(task('shop-db')) };
    expect(keepsContainer(state, nodeId('n1'), { ...replica, specVersion: task('shop-db').specVersion })).toBe(false);
    expect([task('shop-db').desired, task('shop-web').desired]).toEqual(['stopped', 'stopped']);
    expect((await up()).error.message).toContain('went back to Docker');
    expect(run(desire(task('shop-db').id, 'running'))).toMatchObject({ ok: false, code: 'refused' });
    down(true);
    expect(await up()).toMatchObject({ changed: true });
  });

  it('refuse a client that does not know the choices, and apply them to the text of a file', async () => {
    const { begin, call, end, start, up } = await shop();
    await begin('a');
    await start('a');
    end('a', 'adopted');
    expect((await up({ hasAdoptionChoices: false })).error.message).toContain('does not know where its data is');
    expect(await call('POST', '/stacks', { name: 'shop', compose: FILE })).toMatchObject({ changed: false });
  });

  it("refuse a deployed stack, and keep the cluster's earlier data of one that is down", async () => {
    const { begin, down, run, state, task, up } = await shop();
    await up();
    expect((await begin('a')).error.message).toContain('has a stack shop already');
    const taskId = task('shop-db').id;
    const g = generationOf(task('shop-db')).g + 1;
    run(assign(taskId, 0, g, 'n2'));
    expect(run(commit(taskId, 0, taken('old', g, 1, { source: nodeId('n2') }), 'shop-db'))).toMatchObject({ ok: true });
    down(false);
    expect(await begin('a')).toEqual({ items: [{ task: 'shop-db', backup: rootOf('old') }] });
    expect(state.dataSets.get(SET)?.backups).toMatchObject([{ root: rootOf('old'), pinned: true }]);
  });

  it("continue with this machine's partial copy", async () => {
    const { begin, mount, state, task } = await shop();
    await begin('a');
    mount();
    const before = task('shop-db').specVersion;
    await begin('b');
    expect([replicatedVolumes.get(state, SET)?.id, task('shop-db').specVersion]).toEqual([id('1'), before]);
  });

  it('end once the machine is lost: a copy is cancelled, and a starting stack counts as adopted', async () => {
    const { begin, phase, run, start, state } = await shop();
    const [controller] = adoptCore.controllers ?? [];
    const step = (kind: string) =>
      controller?.create()({ state, self: 'n2', wall: 0, condition: () => ({ kind }) } as never, 0 as never).commands ??
      [];
    await begin('a');
    expect([step('unsure'), step('lost')]).toMatchObject([[], [{ body: { outcome: 'cancelled' } }]]);
    await start('a');
    expect(step('unsure')).toEqual([]);
    for (const command of step('lost')) run(command);
    expect(phase()).toBe('adopted');
  });

  it('are no operation any more once the command has ended during its first copy', async () => {
    const { begin, ctx, state } = await shop(12);
    const dataDir = mkdtempSync(join(tmpdir(), 'adopt-'));
    const driver = { ...ctx.driver, peer: { ...ctx.driver.peer, self: 'n1' } };
    const watcher = new MoveWatcher({ ...ctx, driver, dataDir, log: SILENT_LOG } as never);
    onTestFinished(() => watcher.stop().then(() => rmSync(dataDir, { recursive: true })));
    const journal = await Journal.lock(dataDir, 'shop');
    await watcher.start();
    await begin('a');
    expect(listOperations(state)).toMatchObject([{ id: 'adopt:shop' }]);
    journal?.release();
    await expect.poll(() => listOperations(state), { timeout: 10_000 }).toEqual([]);
  });
});

describe('the choices of an adoption', () => {
  const volumesOf = (file: string, choices: object, cwd = '/shop') =>
    translateProject(
      withChoices(load(file, { directory: cwd, files: ['/shop/compose.yaml'], name: 'shop' }), {
        ...CHOICES,
        ...choices,
      }),
    ).tasks.at(-1)?.spec ?? expect.unreachable('no task');
  const service = (...volumes: string[]) => `services: {db: {image: pg, volumes: ${JSON.stringify(volumes)}}}`;

  it('make one volume of a folder and the binds in it, under the same name in any clone', () => {
    const file = service('./pgdata:/data', './pgdata/conf:/conf:ro');
    const { volumes, replication } = volumesOf(file, {});
    expect(volumes).toEqual([
      { name: volumes[0]?.name, path: '/data', readOnly: false, subPath: 'content' },
      { name: volumes[0]?.name, path: '/conf', readOnly: true, subPath: 'content/conf' },
    ]);
    expect(replication).toBeDefined();
    expect(volumesOf(file, {}, '/home/other/shop').volumes).toEqual(volumes);
  });

  it('deliver an absolute path, and leave a relative one on its machine', () => {
    const file = service('/etc/app.conf:/app.conf:ro', './inbox:/inbox');
    const binds = [
      { path: '/etc/app.conf', as: 'copied' },
      { path: 'inbox', as: 'host' },
    ];
    const spec = volumesOf(file, { binds });
    expect(spec.volumes).toMatchObject([{ path: '/app.conf', seed: expect.any(String) }]);
    expect(spec.binds).toMatchObject([{ source: '/shop/inbox' }]);
    expect(volumesOf(file, { binds }, '/home/other/shop').volumes).toEqual(spec.volumes);
  });

  it("declare an image's volume, and yield to the file", () => {
    const volumes = [{ service: 'db', target: '/data' }];
    expect(volumesOf(service(), { volumes }).volumes).toMatchObject([{ path: '/data' }]);
    const spec = volumesOf(`${service('./pgdata:/data')}\nx-task-org: {replication: none}`, { volumes });
    expect([spec.volumes.length, spec.replication]).toEqual([1, undefined]);
  });
});
