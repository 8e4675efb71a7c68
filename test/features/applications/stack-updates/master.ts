import { vi } from 'vitest';
import { carryOut } from '#features/applications/stack-updates/service/runner.ts';
import type { TryUpdate } from '#features/applications/stack-updates/service.ts';
import { activeUpdates } from '#features/applications/stack-updates/model.ts';
import { updateAlerts } from '#features/monitoring/alerts/update-alerts.ts';
import type { TrialResult } from '#model/test-stacks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { editedShop, type Services, some } from './edited-shop.ts';
import { pin, TIMING } from './shop.ts';

export const PASSED: TrialResult = { outcome: 'passed', at: 0, reason: '', notes: [], startMs: 12_000 };
export const FAILED: TrialResult = { outcome: 'failed', at: 0, reason: 'app: is unhealthy', service: 'app', notes: [] };
export const NOT_TRIED: TrialResult = { outcome: 'not-tried', at: 0, reason: 'no machine has room', notes: [] };

/** The master's steps on the real records. The test has to mock `untilGone` and `saveLastWrites`, since no container exists. */
export function master(services?: Services, version = 14) {
  const s = editedShop(services, version);
  s.backUp();
  const world = {
    leader: 'n1',
    stops: 0,
    credibleAgeMs: Number.POSITIVE_INFINITY,
    /** The version that the registry has for each tag, if it is not the tag's number. */
    registry: new Map<string, number>(),
    onPull: () => {},
    backUpNow: async () => s.backUp(),
    /** What the comparison of the volumes finds, by task. */
    volumeProblems: new Map<string, string>(),
    /** The files that differ between any two seeds. */
    changedFiles: undefined as { path: string; mode: number }[] | undefined,
    onReport: (_reason: string) => {},
  };
  const answer = (result: object) => ({ ok: true, index: s.state.applied, copies: 1, result });
  const versionOf = ({ image }: TaskSpec): number => world.registry.get(image) ?? Number(image.split(':')[1]);
  const api = {
    self: 'n1',
    driver: {
      peer: {
        ...{ self: 'n1', leader: () => world.leader, state: () => s.state },
        ...{ facts: () => new Map(), members: () => new Map() },
        clusterView: () => s.reports(),
      },
      propose: async (command: { name: string }) => {
        const result = s.run(command);
        if (command.name === 'replacement.begin') world.stops++;
        if (command.name === 'replacement.end') s.tick();
        world.onReport(s.active()?.reason ?? '');
        return answer(result);
      },
      readCurrent: async () => answer({ ok: true }),
    },
    clock: { mono: s.now, wall: s.now },
    random: { bytes: (length: number) => Buffer.alloc(length, s.state.applied) },
    log: { warn: () => {}, info: () => {} },
    images: { resolve: async (spec: TaskSpec) => ({ ...spec, imagePins: [pin(versionOf(spec))] }) },
    data: { backUpAhead: async () => {}, backUpNow: () => world.backUpNow() },
  } as unknown as ApiContext;
  async function pull() {
    world.onPull();
    return { warnings: [] };
  }
  const tryUpdate = vi.fn<TryUpdate>(async () => PASSED);
  /** Carries out the present step of the stack's update. */
  const work = (stack = 'shop'): Promise<void> =>
    carryOut({
      ...{ api, stack, tryUpdate, update: some(activeUpdates.get(s.state, stack)) },
      images: { pull, bring: async () => {} } as never,
      checkVolumes: async (_node, { name }) => world.volumeProblems.get(name),
      changedFiles: async () => world.changedFiles,
      now: () => ({ wall: s.now(), credibleAgeMs: world.credibleAgeMs }),
      signal: new AbortController().signal,
    });
  function fire(fields: object, stack = 'shop'): void {
    const schedule = { ...TIMING, cron: '0 4 * * *', timezone: 'UTC', windowMs: 3_600_000, nextAt: s.now(), ...fields };
    s.accept('stack-update.schedule', { stack, schedule });
    s.accept('stack-update.fire', { stack, dueAt: s.now(), nextAt: null });
  }
  async function outcome() {
    await work();
    return s.latest().state;
  }
  return {
    ...{ ...s, api, world, tryUpdate, work, fire, outcome },
    begin: (fields: object = {}) =>
      s.accept('stack-update.begin', { stack: 'shop', request: { ...TIMING, ...fields } }),
    alerts: () => updateAlerts(s.state, 0, s.now()),
    pinOf: (name: string) => some(s.task(name).spec.imagePins?.[0]),
  };
}
