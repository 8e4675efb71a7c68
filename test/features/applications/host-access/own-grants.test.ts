import { mkdirSync, mkdtempSync, realpathSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it, onTestFinished } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { allowListOf, hostGrants, ownGrants } from '#core/state/host-grants.ts';
import { trashEntries } from '#core/state/trash.ts';
import { setGrant } from '#features/applications/git/core/grants.ts';
import { changeGrants, changeOwnGrants } from '#features/applications/host-access/core.ts';
import { grantRestore } from '#features/applications/host-access/restore.ts';
import { inScanOrder, scanPaths } from '#features/applications/host-access/scan.ts';
import { checkAllowed } from '#features/applications/secrets/service.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { seedPrefix } from '#features/data/project-volumes/names.ts';
import { decodeCbor, encodeCbor } from '#model/cbor.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { COMMAND_BYTES } from '#model/command-codec.ts';
import type { TaskOrgError } from '#model/errors.ts';
import { type Grantee, granteeOf, HOST_ACCESS_LIMITS } from '#model/host-access.ts';
import { creationObstacle } from '#model/host-paths.ts';
import { nodeId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { withDefaultSocketView } from '#services/api/default-socket-view.ts';
import { admit, assign, init, remove, story, submit } from '#test/core/state/fixtures.ts';
import { taskSpec } from '#test/model/fixtures.ts';

const SOCKET = '/var/run/docker.sock';
const stack = (name: string): Grantee => ({ kind: 'stack', name });
const service = (stack: string, sources: string[], fields: Partial<TaskSpec> = {}): TaskSpec =>
  taskSpec({
    name: `${stack}-app`,
    stack,
    runtime: 'docker',
    image: 'app',
    binds: sources.map((source, i) => ({ source, target: `/${i}` })),
    ...fields,
  });

function cluster(version = 15, extensions: Parameters<typeof createCatalog>[0] = []) {
  const { state, run } = story();
  Object.assign(state, { catalog: createCatalog([...FEATURE_CORES, ...extensions]) });
  const raise = (to: number) => run({ type: 'setting.set', key: VERSION_SETTING, value: `${to}` });
  run(init);
  run(admit('n2'));
  raise(version);
  const feature = (name: string, body: object) => run({ type: 'feature', name, body }).result;
  const grant = (grantee: Grantee | undefined, entries: string[], fields: object = {}) => {
    const body = { action: 'add', node: null, entries, isLocal: false, ...fields };
    return grantee ? feature(changeOwnGrants.name, { ...body, grantee }) : feature(changeGrants.name, body);
  };
  const list = (user?: Grantee | 'peer', node = 'n1', acceptsGrants = true) =>
    allowListOf(state, nodeId(node), { allow: [], acceptsGrants }, user);
  const hostAccess = { allow: [], paths: [], acceptsGrants: true };
  const facts = new Map(['n1', 'n2'].map((id) => [id, { nodeId: id, resources: { hostAccess } }]));
  const peer = { state: () => state, facts: () => facts } as never;
  const advice = (spec: TaskSpec, options = {}): string | undefined => {
    try {
      checkAllowed({ driver: { peer } } as never, [spec], options);
      return undefined;
    } catch (error) {
      return (error as TaskOrgError).hint;
    }
  };
  const socketOf = (spec: TaskSpec) => (withDefaultSocketView(peer, spec, undefined).socketView ? 'view' : 'real');
  const deploy = (spec: TaskSpec) => expect(run(submit(spec.name, spec)).result.ok).toBe(true);
  return { state, run, raise, feature, grant, list, advice, socketOf, deploy };
}

describe("a stack's grants", () => {
  it('hold for it and its test stacks, and for no other stack, task or job', () => {
    const { grant, list, advice } = cluster();
    const shop = service('shop', ['/srv/shop'], { privileged: true });
    expect(advice(shop)).toMatch(/task-org allow --all --stack shop privileged \/srv\/shop$/);
    grant(stack('shop'), ['privileged', '/srv/shop']);
    expect(advice(shop)).toBeUndefined();
    expect(advice({ ...shop, stack: 'blog' })).toContain('--stack blog');
    const { stack: _, ...lone } = { ...shop, name: 'shop' };
    expect(advice(lone)).toMatch(/--name shop, .* --all --task shop privileged/);
    grant(granteeOf(lone), ['privileged', '/srv/shop']);
    expect(advice(lone)).toBeUndefined();
    expect(advice(lone, { isTemplate: true })).toContain('task-org allow --all privileged');
    const testStack = granteeOf({ name: 'try-app', stack: 'try', copyOf: { stack: 'shop', task: 'shop-app' } });
    expect([list(testStack), list(), list('peer')]).toEqual([['privileged', '/srv/shop'], [], []]);
  });

  it('never turn a view into the real socket, not even in the same stack', () => {
    const { grant, socketOf } = cluster();
    grant(stack('monitor'), ['/var/run:ro', 'engine-socket']);
    expect(['proxy', 'monitor'].map((name) => socketOf(service(name, [SOCKET])))).toEqual(['view', 'view']);
    expect(socketOf(service('monitor', [SOCKET], { socketView: false }))).toBe('real');
  });

  it('respect the machine that they name and its opt-out, and leave with it', () => {
    const { state, run, grant, list } = cluster();
    grant(stack('shop'), ['/everywhere']);
    grant(stack('shop'), ['/remote'], { node: 'n2' });
    grant(stack('shop'), ['/local'], { node: 'n2', isLocal: true });
    expect(list(stack('shop'))).toEqual(['/everywhere']);
    expect(list(stack('shop'), 'n2')).toEqual(['/everywhere', '/remote', '/local']);
    expect(list(stack('shop'), 'n2', false)).toEqual(['/local']);
    grant(stack('shop'), ['/everywhere'], { action: 'remove' });
    run({ type: 'peer.remove', nodeId: nodeId('n2') });
    expect(ownGrants.all(state).size).toBe(0);
  });

  it('outlast down, go to the trash with down -v, and come back from it', () => {
    const { state, feature, grant, list, deploy } = cluster();
    grant(stack('shop'), ['/srv']);
    deploy(service('shop', ['/srv']));
    feature('stack.remove', { name: 'shop', data: false });
    expect(list(stack('shop'))).toEqual(['/srv']);
    deploy(service('shop', ['/srv'], { name: 'shop-web' }));
    feature('stack.remove', { name: 'shop', data: true, trash: { seedPrefix: seedPrefix('shop'), sets: [] } });
    expect(list(stack('shop'))).toEqual([]);
    feature('trash.restore', { id: [...trashEntries.all(state).keys()][0] });
    expect(list(stack('shop'))).toEqual(['/srv']);
  });

  it("go with a lone task's data", () => {
    const { run, grant, list } = cluster();
    const grantee: Grantee = { kind: 'task', name: 'solo' };
    grant(grantee, ['host-pid']);
    for (const draft of [submit('solo'), remove('solo')]) run(draft);
    expect(list(grantee)).toEqual(['host-pid']);
    for (const draft of [submit('again', { name: 'solo' }), remove('again', true)]) run(draft);
    expect(list(grantee)).toEqual([]);
  });

  it('have room for 400 stacks with 50 paths each, and a full record fits in a command', () => {
    const { state, grant } = cluster();
    const paths = (prefix: string, length: number) => Array.from({ length }, (_, i) => `${prefix}/${i}`);
    for (let i = 0; i < 400; i++) expect(grant(stack(`s${i}`), paths(`/srv/${i}`, 50)).ok).toBe(true);
    expect(grant(stack('big'), paths(`/${'a'.repeat(40)}`, HOST_ACCESS_LIMITS.grantsPerRecord)).ok).toBe(true);
    expect(encodeCbor(ownGrants.get(state, 'stack.big')).length).toBeLessThan(COMMAND_BYTES - 1024);
    expect(grant(stack('big'), ['/one-more'])).toMatchObject({ code: 'limit' });
    expect(grant(stack('long'), paths(`/${'a'.repeat(500)}`, 100))).toMatchObject({ code: 'limit' });
    expect(grant(undefined, paths('/srv', 500)).ok).toBe(true);
  });

  it('are not cut short by the limit of a git grant', () => {
    const access = Array.from({ length: HOST_ACCESS_LIMITS.grantsPerRecord }, (_, i) => `volumes: /srv/${i}`);
    expect(setGrant.check({ stack: 'shop', access, by: 'admin' }).ok).toBe(true);
  });

  it('are restored for the selected stacks, on all machines where theirs is gone', async () => {
    const { state, grant } = cluster();
    grant(stack('shop'), ['/kept'], { node: 'n1' });
    grant(stack('shop'), ['/gone'], { node: 'n2', isLocal: true });
    grant(stack('blog'), ['privileged']);
    const records = [...ownGrants.all(state)].map(([id, value]) => ({
      key: `${ownGrants.prefix}/${id}`,
      value: Buffer.from(encodeCbor(value)).toString('base64url'),
    }));
    const imported: unknown[] = [];
    const client = {
      get: async () => ({ items: [{ id: 'n1' }] }),
      json: async (_method: string, _path: string, { key, value }: { key: string; value: string }) =>
        imported.push([key, decodeCbor(Buffer.from(value, 'base64url'), COMMAND_BYTES)]),
    };
    await grantRestore(client as never, { clusterId: 'c1', dataKeys: [], records }, [], ['shop']).importRecords?.();
    const scopes = [
      { node: 'n1', isLocal: false, entries: ['/kept'] },
      { node: null, isLocal: false, entries: ['/gone'] },
    ];
    expect(imported).toEqual([['own-grant/stack.shop', { ok: true, value: { scopes } }]]);
  });
});

describe('the grants of version 14', () => {
  it('go to the stacks that use them, and change no task', () => {
    const { state, raise, grant, list, advice, socketOf, deploy } = cluster(14);
    expect(advice(service('shop', ['/srv/shop']))).toMatch(/task-org allow --all \/srv\/shop$/);
    grant(undefined, ['/srv', 'engine-socket', 'privileged']);
    grant(undefined, ['/mnt/usb'], { node: 'n2', isLocal: true });
    deploy(service('shop', ['/srv/shop', '/mnt/usb/shop']));
    deploy(service('admin', [SOCKET]));
    const tasks = structuredClone([...state.tasks.values()]);
    raise(15);
    expect([...state.tasks.values()]).toEqual(tasks);
    expect(list(stack('shop'))).toEqual(['/srv/shop']);
    expect(list(stack('shop'), 'n2', false)).toEqual(['/mnt/usb/shop']);
    expect([list(stack('admin')), list(stack('new'), 'n2')]).toEqual([['engine-socket'], []]);
    expect(list('peer', 'n2')).toEqual(['/srv', '/mnt/usb']);
    expect(['admin', 'new'].map((name) => socketOf(service(name, [SOCKET])))).toEqual(['real', 'view']);
    for (const table of [ownGrants, hostGrants])
      for (const record of table.all(state).values()) expect(table.check(record).ok).toBe(true);
    grant(undefined, ['/srv']);
    expect(list(stack('new'))).toEqual(['/srv']);
  });

  it('stay for every task if a schedule uses them', () => {
    const { stack: _, ...spec } = service('nightly', ['/srv/dumps']);
    const secretUsers = () => [{ name: 'schedule nightly', specs: [spec] }];
    const { raise, grant, list } = cluster(14, [{ afterApply: { since: 8, run: () => {}, secretUsers } }]);
    grant(undefined, ['/srv', '/other']);
    raise(15);
    expect(list()).toEqual(['/srv']);
  });
});

it("a machine with more paths than it can report looks first at a waiting task's, and may have the others", async () => {
  const dir = realpathSync(mkdtempSync(join(tmpdir(), 'toscan-')));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const { state, run, deploy } = cluster();
  const pathsOf = (name: string) => Array.from({ length: 50 }, (_, i) => join(dir, name, `${i}`));
  for (let i = 0; i < 30; i++) {
    for (const path of pathsOf(`s${i}`)) mkdirSync(path, { recursive: true });
    deploy(service(`s${i}`, pathsOf(`s${i}`)));
    if (i > 0) run(assign(`s${i}-app`, 0, 1, 'n1'));
  }
  const options = { maxPaths: HOST_ACCESS_LIMITS.reportedPaths };
  const report = await scanPaths(inScanOrder(state.tasks.values()), [dir], options);
  expect(report.paths).toEqual(expect.arrayContaining([...pathsOf('s0'), ...pathsOf('s29')]));
  expect(report.paths.length).toBeGreaterThan(256);
  expect(encodeCbor(report).length).toBeLessThan(HOST_ACCESS_LIMITS.reportBytes + 1024);
  const machine = { id: nodeId('n1'), name: 'n1', isAlive: true, access: { ...report, allow: [dir] } };
  expect(creationObstacle([machine], join(dir, 's1/0'))).toBe('n1 has not looked for it yet');
});
