import { describe, expect, it } from 'vitest';
import { withHostPaths } from '#core/master/host-paths.ts';
import type { Candidate } from '#core/scheduling/types.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { pinningPaths } from '#core/state/host-pins.ts';
import { createState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { checkDrillable } from '#features/data/backup/service/drill.ts';
import { deploymentCommands } from '#features/applications/compose/core/commands.ts';
import { decideShares } from '#features/applications/compose/service/shares.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { projectValues } from '#features/applications/compose/translate/values.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import type { PathState } from '#features/applications/host-access/inspect.ts';
import { sameReplicas } from '#features/applications/rolling-updates/model.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId, taskId, wallMs } from '#model/ids.ts';
import type { ShareReport } from '#model/shares.ts';
import { documentOf } from '#model/task-document-of.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { deliveredReferences, referencesOf } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { admit, assign, type Draft, init, START } from '#test/core/state/fixtures.ts';
import { errorsOf, load } from '#test/features/applications/compose/project.ts';

const META = { by: nodeId('n1'), at: wallMs(START) };
const PATH = '/mnt/nas';
const stateOf = (fields: Partial<PathState>): PathState => ({ kind: 'data', summary: '', identity: '', ...fields });
const NAS = stateOf({ mount: { from: 'nas:/films', isNetwork: true } });
const OTHER = stateOf({ mount: { from: 'nas:/music', isNetwork: true } });
const UNKNOWN = stateOf({ mount: { from: 'ocfs2 at /mnt/nas', isNetwork: false } });
const UNMOUNTED = stateOf({ failure: 'unmounted' });
const [EMPTY, LOCAL] = [stateOf({ kind: 'empty' }), stateOf({})];
const DECLARED = { mounts: { '/media': 'shared' } };

const machinesOf = (disks: readonly PathState[]) =>
  disks.map((found, i) => ({ id: nodeId(`n${i + 1}`), name: `n${i + 1}`, states: new Map([[PATH, found]]) }));

function cluster() {
  const state = createState(createCatalog(FEATURE_CORES));
  const run = (draft: Draft) => {
    const { result } = applyEntry(state, logIndex(state.applied + 1), encodeCommand({ ...META, ...draft } as Command));
    expect(result).toMatchObject({ ok: true });
  };
  for (const draft of [init, admit('n2'), admit('n3')]) run(draft);
  run({ type: 'setting.set', key: VERSION_SETTING, value: '11' });
  const task = () => taskNamed(state, 'shop-app');
  return {
    state,
    task,
    put: (node: string) => run(assign(task()?.id ?? '', 0, 1, node)),
    /** `disks`: what n1, n2 and n3 have at the path. */
    up(disks: readonly PathState[], settings: object = {}, options: object = {}, mode = 'rw') {
      const app = { image: 'a', volumes: [`${PATH}:/media:${mode}`], 'x-task-org': settings };
      const { tasks } = translateProject(load(JSON.stringify({ services: { app } })));
      const { specs, ...plan } = decideShares(
        { state, machines: machinesOf(disks), ...options },
        tasks.map(({ spec }) => spec),
        tasks.map(({ document }) => document),
      );
      deploymentCommands(META, { name: 'shop', id: `d${state.applied}`, source: '', specs }).forEach(run);
      const spec = specs[0] as TaskSpec;
      return { ...plan, spec, from: spec.binds?.[0]?.mountedFrom };
    },
  };
}

describe('a host path on a share', () => {
  it('is remembered, pins nothing, and has one writer', () => {
    const { up, state, task } = cluster();
    const { spec, from, shares } = up([NAS, NAS, EMPTY]);
    expect([from, spec.onNodeLoss, spec.onPartition, pinningPaths(spec)]).toEqual([
      'nas:/films',
      'reschedule',
      'stop',
      [],
    ]);
    expect(shares).toMatchObject([{ survives: true, reason: 'shared: nas:/films, mounted on n1, n2' }]);
    expect(dataLocation(state, task() as never).kind).toBe('shared');
    expect(parseTaskDocument(documentOf(spec))).toMatchObject({ spec });
  });

  it('lets a service that only reads it fail over, unlike a local folder of that name', () => {
    const reader = (disks: readonly PathState[]) => cluster().up(disks, { onPartition: 'stop' }, {}, 'ro').spec;
    expect(reader([NAS, NAS, EMPTY]).onNodeLoss).toBe('reschedule');
    expect(pinningPaths(reader([LOCAL, LOCAL, EMPTY]))).toEqual([PATH]);
  });

  it('stays as it was remembered while it is absent, until another is accepted', () => {
    const { up } = cluster();
    const { spec } = up([NAS, NAS, NAS]);
    expect(up([EMPTY, EMPTY, EMPTY], {}, { recreate: true }).spec).toEqual(spec);
    expect(up([OTHER, OTHER, LOCAL])).toMatchObject({ spec, warnings: [expect.stringContaining('--force-recreate')] });
    const replaced = up([OTHER, OTHER, OTHER], {}, { recreate: true });
    expect([replaced.from, sameReplicas(spec, replaced.spec)]).toEqual(['nas:/music', false]);
  });

  it.each([
    ['a machine has files of its own there', [NAS, NAS, LOCAL]],
    ['the machines have different shares', [NAS, OTHER, NAS]],
    ['its file system is not recognised', [UNKNOWN, UNKNOWN, UNKNOWN]],
  ])('pins as before if %s', (_, disks) => {
    const { spec, from } = cluster().up(disks);
    expect([from, pinningPaths(spec)]).toEqual([undefined, [PATH]]);
  });

  it('is expected where the machines are set up to mount one', () => {
    expect(cluster().up([UNMOUNTED, UNMOUNTED, EMPTY]).spec.binds).toMatchObject([{ shared: true }]);
  });

  it('is any mount with onNodeLoss: reschedule, which changes no other setting', () => {
    const { spec, from } = cluster().up([UNKNOWN, EMPTY, EMPTY], { onNodeLoss: 'reschedule' });
    expect([from, spec.onPartition]).toEqual(['ocfs2 at /mnt/nas', 'keep']);
    expect(cluster().up([NAS, NAS, NAS], { onNodeLoss: 'reschedule' })).toMatchObject({
      from: 'nas:/films',
      spec: { onPartition: 'keep' },
    });
    expect(cluster().up([UNKNOWN, LOCAL, EMPTY], { onNodeLoss: 'reschedule' }).from).toBeUndefined();
  });

  it('is only remembered for a deployed service, which keeps running and keeps its pin', () => {
    const { up, put } = cluster();
    const { spec: before } = up([EMPTY, EMPTY, EMPTY]);
    put('n1');
    expect(up([EMPTY, NAS, NAS]).spec).toEqual(before);
    for (const { spec, from, shares } of [up([NAS, NAS, NAS]), up([NAS, NAS, NAS])]) {
      expect([from, sameReplicas(before, spec), pinningPaths(spec)]).toEqual(['nas:/films', true, [PATH]]);
      expect(shares).toMatchObject([{ survives: false, reason: expect.stringContaining('{/media: shared}') }]);
    }
    expect(pinningPaths(up([NAS, NAS, NAS], DECLARED).spec)).toEqual([]);
  });

  it('is what the file declares', () => {
    expect(cluster().up([UNKNOWN, UNKNOWN, LOCAL], DECLARED).from).toBe('ocfs2 at /mnt/nas');
    expect(cluster().up([EMPTY, EMPTY, EMPTY], DECLARED).warnings).toEqual([expect.stringContaining('no machine has')]);
    expect(() => cluster().up([NAS, OTHER, NAS], DECLARED)).toThrow('depending on the machine');
    expect(cluster().up([NAS, OTHER, NAS], DECLARED, { chosen: nodeId('n2') }).from).toBe('nas:/music');
    const { spec, from } = cluster().up([NAS, NAS, NAS], { mounts: { '/media': 'pinned' } });
    expect([from, pinningPaths(spec)]).toEqual(['nas:/films', [PATH]]);
  });

  it('lets its service be placed only where it is mounted and answers', () => {
    const { up, state } = cluster();
    const { spec } = up([NAS, NAS, NAS]);
    const reports: Omit<ShareReport, 'path'>[] = [
      { from: 'nas:/films' },
      {},
      { from: 'nas:/music', isShare: true },
      { problem: 'hangs' },
    ];
    const candidates = [...reports.map((one) => [{ path: PATH, ...one }]), []].map(
      (shares, i) =>
        ({ id: nodeId(`m${i}`), hostAccess: { allow: [PATH], paths: [PATH], shares } }) as never as Candidate,
    );
    const request = { taskId: taskId('t'), slot: 0, spec, avoid: new Map() };
    const [placed] = withHostPaths({ state, facts: new Map() }, [request], candidates, () => true);
    expect(Object.fromEntries(placed?.pathProblems ?? [])).toEqual({
      m1: 'nas:/films is not mounted at /mnt/nas',
      m2: '/mnt/nas is on nas:/music, not on nas:/films',
      m3: 'hangs',
      m4: 'has not looked for the share at /mnt/nas yet',
    });
  });
});

describe('a volume with driver_opts', () => {
  const projectWith = (driver_opts: object) =>
    load(
      JSON.stringify({
        services: { app: { image: 'a', volumes: ['media:/media'] } },
        volumes: { media: { driver_opts } },
      }),
    );
  const specOf = (options: object) => translateProject(projectWith(options)).tasks[0]?.spec as TaskSpec;

  it('binds a relative device of the local driver as a path of the machine', () => {
    const volume = { driver: 'local', driver_opts: { type: 'none', o: 'bind', device: './films' } };
    const file = JSON.stringify({ services: { app: { image: 'a', volumes: ['v:/v'] } }, volumes: { v: volume } });
    expect(translateProject(load(file)).tasks[0]?.spec).toMatchObject({
      volumes: [],
      binds: [{ source: '/shop/films' }],
    });
  });

  it('is an NFS share without a backup, a pin or a drill', () => {
    const { tasks, mounts } = translateProject(projectWith({ type: 'nfs', o: 'addr=nas,vers=4', device: ':/films' }));
    const spec = tasks[0]?.spec as TaskSpec;
    expect(spec).toMatchObject({
      volumes: [],
      onNodeLoss: 'reschedule',
      onPartition: 'stop',
      shares: [{ type: 'nfs' }],
    });
    expect(mounts).toMatchObject([{ survives: true, reason: expect.stringContaining('shared: nas:/films') }]);
    expect(() => checkDrillable(spec)).toThrow('nas:/films');
  });

  it('is an SMB share whose password is a secret that the task does not get', () => {
    const project = projectWith({ type: 'cifs', o: 'username=ann,password=open,,sesame,uid=7', device: '//nas/films' });
    const draft = translateProject(project);
    const spec = draft.tasks[0]?.spec as TaskSpec;
    expect(JSON.stringify(draft)).not.toMatch(/open|sesame/);
    expect(spec.shares).toMatchObject([{ options: 'username=ann,uid=7', password: 'shop_media_password' }]);
    expect([referencesOf(spec).length, deliveredReferences(spec)]).toEqual([1, []]);
    expect(projectValues(project, () => undefined, 'error')).toEqual([
      { kind: 'secret', name: 'shop_media_password', data: btoa('open,sesame') },
    ]);
  });

  it('is a bind of a path that is not created', () => {
    expect(specOf({ type: 'none', o: 'bind,ro', device: '/srv/films' })).toMatchObject({
      volumes: [],
      binds: [{ source: '/srv/films', target: '/media', readOnly: true, create: false }],
    });
  });

  it.each([
    [{ type: 'sshfs', device: 'nas:/films', o: 'password=sesame' }, 'expected type (nfs'],
    [{ type: 'none', device: './films', o: 'bind' }, 'an absolute path'],
    [{ type: 'nfs', device: ':/films' }, 'addr=SERVER'],
    [{ type: 'cifs', device: '//ann:sesame@nas/films' }, 'expected //SERVER/SHARE'],
    [{ type: 'cifs', device: '//nas/films', o: 'username=ann%sesame' }, 'expected no password'],
    [{ type: 'cifs', device: '//nas/films', o: 'credentials=/root/smb' }, 'credentials file'],
  ])('is refused with %j, without quoting a password', (options, message) => {
    const errors = errorsOf(() => specOf(options));
    expect(errors).toContain(message);
    expect(errors).not.toContain('sesame');
  });
});
