import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import type { ObservedReplica, RuntimeEffect } from '#core/reconcile/types.ts';
import { createRuntimeDriver } from '#driver/runtime-driver.ts';
import { NO_DEADLINE } from '#model/boot-protocol.ts';
import { monoMs } from '#model/ids.ts';
import type { BeforeEndHook } from '#ports/replica-hooks.ts';
import type { SupervisorLink } from '#ports/boot.ts';
import { SILENT_LOG } from '#ports/log.ts';
import type { Runtime, RuntimeEvent } from '#ports/runtime.ts';

// An engine that is not there costs nothing: its own word that it is up starts the next listing.

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

describe('a runtime that is down', () => {
  it('is listed again when it says that it is up, and not before', async () => {
    let tell: (event: RuntimeEvent) => void = () => {};
    let answers = false;
    let listings = 0;
    const runtime = {
      kind: 'docker',
      events: (onEvent: (event: RuntimeEvent) => void, signal: AbortSignal) => {
        tell = onEvent;
        return new Promise<void>((resolve) => signal.addEventListener('abort', () => resolve()));
      },
      list: async () => {
        listings += 1;
        if (!answers) throw new Error('no engine');
        return [];
      },
    } as unknown as Runtime;
    const posted: string[] = [];
    const driver = createRuntimeDriver({
      runtimes: [runtime],
      boot: { registered: () => new Map() } as unknown as SupervisorLink,
      post: (event) => void posted.push(event.type),
      checkHealth: async () => ({ ok: true, output: '' }),
      log: SILENT_LOG,
    });
    tell({ type: 'down', reason: 'no engine' });
    await vi.advanceTimersByTimeAsync(60_000);
    expect([listings, driver.available()]).toEqual([1, []]);
    answers = true;
    tell({ type: 'up' });
    await vi.advanceTimersByTimeAsync(0);
    expect([listings, driver.available(), posted]).toEqual([2, ['docker'], ['runtime-down', 'listing']]);
    await driver.stop();
  });
});

describe('a start', () => {
  const replica = { replicaId: 'db.0.1.1.1', replica: { spec: { runtime: 'process', onPartition: 'keep' } } };
  const begin = (data: object, start: Runtime['start']) => {
    const posted: object[] = [];
    const warnings: unknown[] = [];
    const runtime = { kind: 'process', prepare: async () => {}, list: async () => [], events: async () => {}, start };
    const driver = createRuntimeDriver({
      runtimes: [runtime as unknown as Runtime],
      boot: { registered: () => new Map() } as unknown as SupervisorLink,
      post: (event) => void posted.push(event),
      checkHealth: async () => ({ ok: true, output: '' }),
      log: { ...SILENT_LOG, warn: (fields) => void warnings.push(fields.error ?? fields.code) },
      data: () => data as ReturnType<NonNullable<Parameters<typeof createRuntimeDriver>[0]['data']>>,
    });
    driver.run({ type: 'start', ...replica } as unknown as RuntimeEffect);
    return { driver, posted, warnings };
  };
  const until = (signal: AbortSignal): Promise<never> =>
    new Promise((_, reject) => signal.addEventListener('abort', () => reject(signal.reason)));

  it('waits for its data for as long as that takes, and says how far it is', async () => {
    const beforeStart = (_replica: unknown, _runtime: unknown, signal: AbortSignal, tell: (words: string) => void) => {
      tell('fetching its data');
      return Promise.race([until(signal), new Promise((resolve) => setTimeout(resolve, 24 * 3_600_000))]);
    };
    for (const answers of [[false, false], [false, true], [true]]) {
      const [isAhead, isWhole] = [answers[0], answers.at(-1)];
      let calls = 0;
      const bringsAll = async (): Promise<boolean> => answers.shift() === true;
      const { driver, posted } = begin({ beforeStart, bringsAll }, async (...given) => {
        calls += 1;
        expect(given[3] !== undefined).toBe(isWhole);
        await given[3];
        return {} as ObservedReplica;
      });
      await vi.advanceTimersByTimeAsync(3_600_000);
      // What the runtime may do before the data is there, it is asked for at once.
      expect(calls).toBe(isAhead ? 1 : 0);
      await vi.advanceTimersByTimeAsync(23 * 3_600_000);
      expect(posted).toContainEqual({
        type: 'start-progress',
        replicaId: replica.replicaId,
        words: 'fetching its data',
        cause: { kind: 'filling' },
      });
      expect(posted.at(-1)).toEqual({ type: 'started', replica: {} });
      await driver.stop();
    }
  });

  it.each([
    ['logs a restore that fails too', new Error('bad chunk'), ['Error: bad chunk', 'internal']],
    ['does not log the restore that it cancels', undefined, ['internal']],
  ])('that fails %s', async (_name, failure, expected) => {
    const beforeStart = (_replica: unknown, _runtime: unknown, signal: AbortSignal) =>
      until(signal).catch((reason: unknown) => Promise.reject(failure ?? reason));
    const { driver, warnings } = begin({ beforeStart, bringsAll: async () => true }, () =>
      Promise.reject(new Error('no engine')),
    );
    await vi.advanceTimersByTimeAsync(0);
    expect(warnings).toEqual(expected);
    await driver.stop();
  });

  it('names its data as the cause only if that could not be put in place', async () => {
    const fail = (): Promise<never> => Promise.reject(new Error('disk full'));
    for (const [beforeStart, cause] of [
      [fail, { kind: 'fill-failed' }],
      [async () => {}, undefined],
    ] as const) {
      const { driver, posted } = begin({ beforeStart, bringsAll: async () => false }, fail);
      await vi.advanceTimersByTimeAsync(0);
      expect(posted.at(-1)).toMatchObject({ type: 'start-failed', error: 'disk full', cause });
      await driver.stop();
    }
  });

  it('is given up when a runtime does not answer once the data is there', async () => {
    const { driver, posted } = begin(
      { beforeStart: async () => {}, bringsAll: async () => false },
      (_replica, _register, signal) => until(signal),
    );
    await vi.advanceTimersByTimeAsync(300_000);
    expect(posted.at(-1)).toMatchObject({ type: 'start-failed', retryable: true });
    await driver.stop();
  });
});

it('a replica whose lease ends during its last backup counts as stopped only after that', async () => {
  const posted: string[] = [];
  const [killed, backedUp] = [vi.fn(async () => {}), Promise.withResolvers<void>()];
  const afterStop = vi.fn(async (_replicaId: string, inOrder: boolean) => (inOrder ? backedUp.promise : undefined));
  const runtime = { kind: 'process', list: async () => [], events: async () => {}, stop: async () => {}, kill: killed };
  const driver = createRuntimeDriver({
    runtimes: [runtime as unknown as Runtime],
    boot: { registered: () => new Map(), forget: () => {} } as unknown as SupervisorLink,
    post: (event) => void posted.push(event.type),
    checkHealth: async () => ({ ok: true, output: '' }),
    log: SILENT_LOG,
    data: () => ({
      beforeStart: vi.fn(),
      bringsAll: vi.fn(),
      beforeStop: async () => true,
      takesMemory: () => false,
      afterStop,
      afterCompletion: async () => {},
    }),
  });
  const stop = {
    type: 'stop',
    replicaId: 'db.0.1.1.1',
    runtime: 'process',
    stopSignal: 'SIGTERM',
    graceMs: 10_000,
  } as const;
  for (const graceful of [true, false]) {
    driver.run({ ...stop, graceful, reason: '', keep: false });
    await vi.advanceTimersByTimeAsync(3_000);
  }
  expect(killed).toHaveBeenCalled();
  expect(posted).toEqual(['listing']);
  backedUp.resolve();
  await driver.stop();
  expect(posted).toEqual(['listing', 'stopped', 'stopped']);
  expect(afterStop).toHaveBeenCalledTimes(1);
});

it.each([
  ['a replica that is about to be frozen', monoMs(3000), false],
  ['the replica of a single machine', NO_DEADLINE, true],
  ['a replica without a lease', undefined, true],
])('whether a peer that stops waits out the stop grace of %s', async (_name, deadline, waits) => {
  const runtime = { kind: 'process', events: async () => {}, list: async () => [], stop: () => new Promise(() => {}) };
  const driver = createRuntimeDriver({
    runtimes: [runtime as unknown as Runtime],
    boot: { registered: () => new Map() } as unknown as SupervisorLink,
    post: () => {},
    checkHealth: async () => ({ ok: true, output: '' }),
    log: SILENT_LOG,
  });
  const stop = {
    type: 'stop',
    replicaId: 'db.0.1.1.1',
    runtime: 'process',
    stopSignal: 'SIGTERM',
    reason: '',
  } as const;
  driver.deadline('db.0.1.1.', deadline);
  driver.run({ ...stop, graceMs: 60_000, graceful: true, keep: false });
  const stopped = vi.fn();
  void driver.stop().then(stopped);
  await vi.advanceTimersByTimeAsync(10_000);
  expect(stopped).toHaveBeenCalledTimes(waits ? 0 : 1);
});

it('backs up a completed run only if it was started since the machine booted', async () => {
  const posted: object[] = [];
  const afterCompletion = vi.fn(async () => {});
  const driver = createRuntimeDriver({
    runtimes: [],
    boot: { registered: () => new Map([['new.0.1.1.1', undefined]]) } as unknown as SupervisorLink,
    post: (event) => void posted.push(event),
    checkHealth: async () => ({ ok: true, output: '' }),
    log: SILENT_LOG,
    data: () => ({ afterCompletion }) as never,
  });
  for (const replicaId of ['old.0.1.1.1', 'new.0.1.1.1'])
    driver.run({
      type: 'back-up',
      replicaId,
      replica: { spec: {} },
      hasSucceeded: true,
      needsBackup: true,
    } as RuntimeEffect);
  await driver.stop();
  expect(posted).toMatchObject([
    { replicaId: 'old.0.1.1.1', result: 'data-lost' },
    { replicaId: 'new.0.1.1.1', result: 'recorded' },
  ]);
  expect(afterCompletion).toHaveBeenCalledTimes(1);
});

it("awaits the hooks of a job's task, reports their verdict, and aborts them when it is stopped", async () => {
  const replicaId = 'job.0.1.1.1';
  const posted: object[] = [];
  const hook = vi.fn<BeforeEndHook>();
  const driver = createRuntimeDriver({
    runtimes: [],
    boot: { registered: () => new Map([[replicaId, undefined]]), forget: () => {} } as unknown as SupervisorLink,
    post: (event) => void posted.push(event),
    checkHealth: async () => ({ ok: true, output: '' }),
    log: SILENT_LOG,
    beforeEnd: async () => [async () => undefined, hook],
  });
  const effect = { type: 'back-up', replicaId, replica: { spec: { job: 'job' } }, hasSucceeded: true } as RuntimeEffect;
  hook.mockRejectedValueOnce(new Error('no second machine')).mockResolvedValueOnce('a.txt is missing');
  hook.mockImplementationOnce((_, signal) => new Promise((_, reject) => signal.addEventListener('abort', reject)));
  for (const calls of [1, 2, 3]) {
    driver.run(effect);
    await vi.waitFor(() => expect(hook).toHaveBeenCalledTimes(calls), 30_000);
  }
  driver.run({ type: 'stop', replicaId } as RuntimeEffect);
  expect(hook.mock.lastCall?.[1].aborted).toBe(true);
  await driver.stop();
  expect(posted).toMatchObject([
    { result: 'failed', error: 'no second machine' },
    { result: 'recorded', error: 'a.txt is missing' },
    { type: 'stopped' },
  ]);
});

describe('an exclusive replica whose lease has lapsed', () => {
  it('is not registered, and so runs no process, until the lease is renewed', async () => {
    const steps: string[] = [];
    const start: Runtime['start'] = async (_replica, register) => {
      await register({ type: 'cgroup', paths: [] });
      steps.push('runs');
      return {} as ObservedReplica;
    };
    const runtime = { kind: 'process', prepare: async () => {}, list: async () => [], events: async () => {}, start };
    const boot = {
      registered: () => new Map(),
      register: async () => void steps.push('registered'),
      deadline: () => {},
    };
    const driver = createRuntimeDriver({
      runtimes: [runtime as unknown as Runtime],
      boot: boot as unknown as SupervisorLink,
      post: ({ type }) => void (type !== 'listing' && steps.push(type)),
      checkHealth: async () => ({ ok: true, output: '' }),
      log: SILENT_LOG,
    });
    driver.deadline('db.0.1.1.', monoMs(1000));
    const replica = { exclusive: true, spec: { runtime: 'process', onPartition: 'stop' } };
    driver.run({ type: 'start', replicaId: 'db.0.1.1.1', replica } as unknown as RuntimeEffect);
    driver.deadline('db.0.1.1.', undefined);
    await vi.advanceTimersByTimeAsync(10_000);
    expect(steps).toEqual([]);
    driver.deadline('db.0.1.1.', monoMs(20_000));
    await vi.advanceTimersByTimeAsync(0);
    expect(steps).toEqual(['launching', 'registered', 'runs', 'started']);
    await driver.stop();
  });
});
