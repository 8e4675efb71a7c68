import { describe, expect, test, vi } from 'vitest';
import { LastStates } from '#features/data/replication/service/last-states.ts';
import { dataSetOf } from '#model/backups.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { admit, assign, close, init, story, submit } from '#test/core/state/fixtures.ts';

const SET = dataSetOf('db', 0);
const volume = vi.hoisted(() => ({ id: 'v', inSync: ['n2'], damage: undefined as object | undefined }));
vi.mock('#core/state/replicated-volumes.ts', async (original) => ({
  ...(await original<object>()),
  activeVolume: () => volume,
}));

/** The machine n1 has a frozen replica on a mounted volume, and has learned that the slot runs on n2. */
function bed(spec: Partial<TaskSpec> = {}, record: Partial<typeof volume> = {}) {
  Object.assign(volume, { id: 'v', inSync: ['n2'], damage: undefined }, record);
  const { state, run } = story(init, admit('n2'), submit('db', { runtime: 'docker', image: 'redis:8', ...spec }));
  for (const draft of [assign('db', 0, 1, 'n1'), close('db', 0, 1), assign('db', 0, 2, 'n2')])
    expect(run(draft).result).toEqual({ ok: true });
  const steps: string[] = [];
  const registered = new Set(['db.0.1.1.1']);
  const mount = { set: SET, id: 'v', mountId: 'm', phase: 'mounted' };
  const container = {
    isHalted: vi.fn(() => true),
    isolate: vi.fn(async () => {
      steps.push('isolate');
      return { stop: async () => steps.push('thaw') > 0 };
    }),
  };
  let now = 0;
  const lastStates = new LastStates({
    driver: { peer: { self: 'n1', state: () => state } },
    supervisor: {
      registered: () => registered,
      forget: (replicaId: string) => registered.delete(replicaId) && steps.push('forget'),
    },
    runtime: () => ({ access: async () => container }),
    link: { mounts: [mount], call: async (name: string) => steps.push(name) > 0 },
    mounter: { mountOf: () => mount },
    clock: { mono: () => (now += 4000) },
    log: { warn: () => {} },
    closing: new AbortController().signal,
  } as never);
  const save = async (): Promise<string[]> => {
    await lastStates.save(SET);
    return steps.splice(0);
  };
  return { lastStates, container, registered, save };
}

describe('a replaced replica', () => {
  const ALL_STEPS = ['detach', 'isolate', 'forget', 'thaw', 'setAside'];
  const WITHOUT_THAW = ['detach', 'setAside'];

  test('is thawed only after it has lost the other copies and its network', async () => {
    expect(await bed().save()).toEqual(ALL_STEPS);
  });

  test('is saved once, and everybody who asks meanwhile waits for that', async () => {
    const { lastStates } = bed({ capAdd: ['NET_ADMIN'] });
    const work = lastStates.save(SET);
    expect(lastStates.save(SET)).toBe(work);
    await work;
    expect(lastStates.save(SET)).toBeUndefined();
  });

  test('is saved although an earlier replica on the same mount was not', async () => {
    const { container, registered, save } = bed();
    registered.clear();
    registered.add('db.0.1.0.1');
    container.isHalted.mockReturnValueOnce(false);
    expect(await save()).toEqual([]);
    registered.clear();
    registered.add('db.0.1.1.1');
    expect(await save()).toEqual(ALL_STEPS);
  });

  test.each<[string, Partial<TaskSpec>]>([
    ['it could bring its network up again', { capAdd: ['NET_ADMIN'] }],
    ['it is privileged', { privileged: true }],
    ['it has a host path', { binds: [{ source: '/run/app', target: '/run/app', readOnly: false }] }],
    ['its program has written all that it has acknowledged', { image: 'nats:2' }],
  ])('stays frozen, and only its files are kept, if %s', async (_name, spec) => {
    expect(await bed(spec).save()).toEqual(WITHOUT_THAW);
  });

  test('stays frozen if its network cannot be taken down', async () => {
    const { container, save } = bed();
    container.isolate.mockRejectedValue(new Error('an interface stays up'));
    expect(await save()).toEqual(WITHOUT_THAW);
  });

  test.each<[string, Partial<TaskSpec>, Partial<typeof volume>]>([
    ['its copy is still a member', {}, { inSync: ['n1', 'n2'] }],
    ['its copy may be needed for a repair', {}, { damage: {} }],
    ['its program flushes its writes', { image: 'postgres:17' }, {}],
    ['its command line makes it flush', { args: ['--appendonly', 'yes', '--appendfsync', 'always'] }, {}],
  ])('is left alone if %s', async (_name, spec, record) => {
    expect(await bed(spec, record).save()).toEqual([]);
  });
});
