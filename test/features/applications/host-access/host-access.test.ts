import { existsSync, mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { decode, encode } from '@ipld/dag-cbor';
import { describe, expect, it, onTestFinished, vi } from 'vitest';
import { watchAllowList } from '#agent/allow-list.ts';
import { loadSettings } from '#agent/settings.ts';
import { place } from '#core/scheduling/scheduling.ts';
import type { Candidate, PlacementRequest } from '#core/scheduling/types.ts';
import { withHostPins } from '#core/state/host-pins.ts';
import { checkDrillable } from '#features/data/backup/service/drill.ts';
import { enforceAllowList } from '#features/applications/host-access/enforce.ts';
import { inspectPath } from '#features/applications/host-access/inspect.ts';
import { createHostAccessService } from '#features/applications/host-access/service.ts';
import { answerSurvey } from '#features/applications/host-access/survey.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { missingGrants, parseGrant, requiredGrants } from '#model/host-access.ts';
import { creationObstacle } from '#model/host-paths.ts';
import { nodeId } from '#model/ids.ts';
import { documentOf } from '#model/task-document-of.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { createNoticeBus } from '#services/api/context.ts';
import { admit, assign, init, remove, story, submit } from '#test/core/state/fixtures.ts';

function spec(fields: object): TaskSpec {
  const parsed = parseTaskDocument({ name: 'app', image: 'app', ...fields });
  if (!parsed.ok) throw new Error(parsed.issues.map(({ path, message }) => `${path}: ${message}`).join('\n'));
  return parsed.spec;
}

function scratch(): string {
  const dir = realpathSync(mkdtempSync(join(tmpdir(), 'toallow-')));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  return dir;
}

describe('container options', () => {
  it('survive an export, and leave no trace at their defaults', () => {
    const full = spec({
      shmSize: '1g',
      ulimits: { nofile: 5 },
      extraHosts: ['a=[::1]'],
      binds: ['/a//b/:/c:ro,rslave'],
      secrets: ['s'],
      groupAdd: [5],
    });
    expect(full).toMatchObject({
      shmSize: 2 ** 30,
      extraHosts: ['a:::1'],
      binds: [{ source: '/a/b', readOnly: true }],
    });
    expect(spec(documentOf(full))).toEqual(full);
    expect(spec({ privileged: false, tmpfs: [], sysctls: {}, secrets: [] })).toStrictEqual(spec({}));
  });

  it.each<object>([
    { binds: ['/a/../b:/c'] },
    { binds: [{ source: '/a/..', target: '/c' }] },
    { binds: ['a:/c'] },
    { binds: [null] },
    { ulimits: { files: 1 } },
    { ulimits: { nofile: null } },
    { ulimits: { nofile: { soft: 2, hard: 1 } } },
    { dns: ['name'] },
    { extraHosts: ['a'] },
    { pid: 'container:x' },
    { tmpfs: ['/a', '/a/:size=1m'] },
    { secrets: [{ source: 's', target: '../x' }] },
    { secrets: [{ source: 's', env: 'A' }], env: { A: 1 } },
    { readOnly: true, runtime: 'process' },
  ])('refuses %j', (fields) => {
    expect(() => spec(fields)).toThrow(new RegExp(`^${Object.keys(fields)[0]}`, 'm'));
  });
});

describe('the allow-list', () => {
  it.each<[object, string[], string[]]>([
    [{ capAdd: ['net_admin'], securityOpt: ['no-new-privileges:true'] }, [], []],
    [{ capAdd: ['cap_sys_admin'], securityOpt: ['seccomp:unconfined'] }, [], ['unconfined', 'cap:SYS_ADMIN']],
    [{ capAdd: ['ALL'], networks: ['host'], pid: 'host' }, ['privileged'], ['host-network', 'host-pid']],
    [{ binds: ['/srv/a:/a:ro', '/srv/b:/b', '/srv2, é:/c:ro'] }, ['/srv/:ro'], ['/srv/b', '/srv2, é:ro']],
    [{ binds: [{ source: '/srv/a:ro', target: '/a' }] }, ['/srv:ro'], ['/srv/a:ro:rw']],
    [{ binds: ['/etc/localtime:/a:ro', '/etc/timezone:/b:ro', '/etc/timezone:/c'] }, [], ['/etc/timezone']],
    [{ binds: ['/run:/a:ro'] }, ['/'], ['engine-socket']],
  ])('%j under %j lacks %j, and granting that allows it', (fields, allow, missing) => {
    const grants = requiredGrants(spec(fields));
    expect(missingGrants(grants, allow)).toEqual(missing);
    expect(missingGrants(grants, [...allow, ...missing.map(parseGrant)])).toEqual([]);
  });

  it('is enforced on the machine, after resolving links', async () => {
    const dir = scratch();
    for (const name of ['open', 'closed']) mkdirSync(join(dir, name));
    symlinkSync('../closed', join(dir, 'open/link'));
    const linked = spec({ binds: [`${dir}/open/link:/a`] });
    await expect(enforceAllowList(spec({ privileged: true }), [])).rejects.toThrow('does not allow privileged');
    await expect(enforceAllowList(linked, [`${dir}/open`])).rejects.toThrow(`does not allow ${dir}/closed`);
    expect((await enforceAllowList(linked, [`${dir}/open/link`])).binds).toMatchObject([{ source: `${dir}/closed` }]);
    expect(() => checkDrillable(linked)).toThrow('could change the machine');
  });

  it('lets a missing path be created, but not through a link that leads out', async () => {
    const dir = scratch();
    for (const name of ['open', 'closed']) mkdirSync(join(dir, name));
    symlinkSync('../closed', join(dir, 'open/link'));
    symlinkSync('../absent', join(dir, 'open/dangling'));
    const start = (path: string, fields = {}, obstacle?: string) =>
      enforceAllowList(
        spec({ binds: [{ source: `${dir}/open/${path}`, target: '/a', ...fields }] }),
        [`${dir}/open`],
        async () => obstacle,
      );
    await expect(start('link/new')).rejects.toThrow(`does not allow ${dir}/closed/new`);
    await expect(start('dangling/new')).rejects.toThrow('cannot mount');
    await expect(start('a/b', { create: false })).rejects.toThrow('cannot mount');
    await expect(start('a/b', {}, 'n2 has it')).rejects.toThrow('because n2 has it');
    expect(['closed/new', 'absent', 'open/a'].filter((path) => existsSync(join(dir, path)))).toEqual([]);
    await start('a/b');
    expect(existsSync(join(dir, 'open/a/b'))).toBe(true);
  });

  it('follows the configuration file, and outlasts a broken one', async () => {
    const file = join(scratch(), 'peer.yaml');
    writeFileSync(file, 'allow: [/srv]');
    const load = () => loadSettings(['--config', file], {});
    const list = watchAllowList(load(), load, { state: () => story(init).state, self: nodeId('n1') }, {
      info: () => {},
      error: () => {},
    } as never);
    onTestFinished(list.stop);
    const edit = (text: string, check: () => void) =>
      vi.waitFor(
        () => {
          writeFileSync(file, text);
          check();
        },
        { timeout: 50_000 },
      );
    await edit('allow: [nonsense]', () => expect(list.problem()).toContain('previous allow-list stays'));
    expect(list.entries()).toEqual(['/srv']);
    await edit('allow: [host-pid]', () => expect(list.entries()).toEqual(['host-pid']));
    expect(list.problem()).toBeUndefined();
    await edit('allowFromCluster: false', () => expect(list.acceptsGrants()).toBe(false));
    writeFileSync(file, '');
    await vi.waitFor(() => expect(list.acceptsGrants()).toBe(true), { timeout: 20_000 });
  });
});

describe('placement', () => {
  const machine = (name: string, allow = ['/srv'], paths = ['/srv/a']): Candidate => ({
    id: nodeId(name),
    name,
    labels: {},
    os: 'linux',
    arch: 'x64',
    cpus: 1,
    memoryBytes: 1,
    gpus: 0,
    devices: [],
    runtimes: ['docker'],
    images: ['app'],
    canFence: true,
    used: { cpus: 0, memoryBytes: 0, gpus: 0, replicas: 0, hostPorts: new Set() },
    replicasOf: new Map(),
    load: 0,
    hostAccess: { allow, paths },
  });
  const request: PlacementRequest = { taskId: 'app', slot: 0, spec: spec({ binds: ['/srv/a:/a'] }), avoid: new Map() };

  it('needs a machine that allows the path and has it', () => {
    expect(place([request], [machine('n1', []), machine('n2', ['/srv'], []), machine('n3')])).toMatchObject([
      { node: 'n3' },
    ]);
    expect(JSON.stringify(place([request], [machine('n1', ['host-pid'])]))).toContain('task-org allow /srv/a');
  });

  it('pins a writer until it is moved by name or removed with its data', () => {
    const { state, run } = story(
      init,
      admit('n2'),
      submit('app', request.spec),
      assign('app', 0, 1, 'n1'),
      remove('app'),
    );
    const elsewhere = (fields: Partial<PlacementRequest> = {}) =>
      place(withHostPins(state, [{ ...request, ...fields }]), [machine('n2')])[0];
    expect(elsewhere()).toMatchObject({ ok: false, reason: expect.stringContaining('/srv/a on n1') });
    expect(elsewhere({ target: { from: nodeId('n1'), to: nodeId('n2'), must: true } })?.ok).toBe(true);
    expect(elsewhere({ spec: spec({ binds: ['/srv/a:/a:ro'] }) })?.ok).toBe(false);
    expect(elsewhere({ spec: spec({ binds: ['/srv/a:/a:ro'], onNodeLoss: 'reschedule' }) })?.ok).toBe(true);
    expect(elsewhere({ spec: spec({ binds: ['/srv/a:/a'], onNodeLoss: 'reschedule' }) })?.ok).toBe(true);
    run(submit('again', request.spec));
    run(remove('again', true));
    expect(elsewhere()?.ok).toBe(true);
  });
});

it('a peer knows its allow-list before it has looked for the paths', () => {
  const driver = { peer: { state: () => story(init).state } };
  const service = createHostAccessService(
    {
      allowList: { entries: () => ['/srv'], configured: () => ['/srv'], acceptsGrants: () => true, onChange: () => {} },
      notices: createNoticeBus(),
      driver,
      onHostChanged: () => {},
      dataDir: '/data',
    } as never,
    () => false,
    () => Buffer.alloc(0),
  );
  onTestFinished(() => service.stop?.());
  expect(service.facts()?.allow).toEqual(['/srv']);
});

// A loop of links makes stat fail for root too, as a stale share or a failing disk does.
describe('a path that cannot be examined', () => {
  function paths() {
    const dir = scratch();
    symlinkSync('loop', join(dir, 'loop'));
    writeFileSync(join(dir, 'file'), '');
    return { dir, broken: join(dir, 'loop'), absent: [join(dir, 'absent'), join(dir, 'file', 'below')] };
  }

  it('counts as data in a survey, if it is allowed', async () => {
    const { dir, broken, absent } = paths();
    const ask = async (allow: string[]) => {
      const written: Uint8Array[] = [];
      await answerSurvey(
        encode([broken]),
        { write: (bytes: Uint8Array) => written.push(bytes), end() {} } as never,
        () => allow,
      );
      return decode(Buffer.concat(written));
    };
    expect(await ask([dir])).toMatchObject([{ kind: 'data', summary: 'unreadable' }]);
    expect(await ask(['/elsewhere'])).toEqual([null]);
    for (const path of absent) expect(await inspectPath(path)).toMatchObject({ kind: 'missing', summary: 'missing' });
  });

  it('is a problem of its machine, and keeps others from creating it empty', async () => {
    const { broken, absent } = paths();
    const { state } = story(init, { type: 'setting.set', key: VERSION_SETTING, value: '11' });
    const scanned = Promise.withResolvers<void>();
    const service = createHostAccessService(
      {
        allowList: {
          entries: () => [broken, ...absent],
          configured: () => [broken, ...absent],
          acceptsGrants: () => true,
          onChange: () => {},
          problem: () => undefined,
        },
        notices: createNoticeBus(),
        driver: { peer: { state: () => state } },
        onHostChanged: scanned.resolve,
        dataDir: '/data',
      } as never,
      () => false,
      () => Buffer.alloc(0),
    );
    onTestFinished(() => service.stop?.());
    await scanned.promise;
    const access = service.facts();
    expect(access).toMatchObject({ paths: [], missing: absent });
    expect(service.problems?.()).toEqual([`cannot read ${broken} (ELOOP)`]);
    expect(creationObstacle([{ id: nodeId('n1'), name: 'n1', isAlive: true, access }], broken)).toBeDefined();
  });
});
