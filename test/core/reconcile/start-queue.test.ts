import { describe, expect, it } from 'vitest';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { bench, wanted } from './machine.ts';

const healthCheck = {
  check: { type: 'command' as const, command: ['true'] },
  intervalMs: 5000,
  timeoutMs: 1000,
  retries: 2,
  startPeriodMs: 0,
};
const service = (task: string, patch = {}, more = {}): DesiredReplica => ({
  ...wanted(1, { onPartition: 'keep', ...patch }, { task }),
  ...more,
});
const ofStack = (stack: string, name: string, stackIndex: number, { priority = 0, depth = 0 } = {}) =>
  service(`${stack}-${name}`, { stack }, { startRank: { priority, stackIndex, depth } });
const many = (count: number, patch = {}) => Array.from({ length: count }, (_, i) => service(`t${i}`, patch));
const startsIn = (effects: string[]) => effects.flatMap((one) => /^start ([^.]+)/.exec(one)?.[1] ?? []);

function machine(cores: number) {
  const m = bench();
  m.listing([]);
  /** A measurement 300 ms later. */
  const load = (isBusy: boolean, used: [DesiredReplica | undefined, number][] = []) => {
    m.clock(m.now + 300);
    const cpuMs = new Map(used.map(([one, ms]) => [formatReplicaId(one as DesiredReplica), ms]));
    return m.run({ type: 'load', cores, isBusy, cpuMs });
  };
  load(false);
  const health = (one: DesiredReplica | undefined, ok: boolean, isLate = false) =>
    m.run({
      type: 'health',
      replicaId: formatReplicaId(one as DesiredReplica),
      ok,
      output: '',
      ...(isLate && { isLate }),
    });
  const queued = () => m.core.facts().filter(({ cause }) => cause?.kind === 'queued').length;
  return Object.assign(m, { load, health, queued });
}

describe('paced starts', () => {
  it.each([
    [0.5, 2],
    [2, 4],
    [16, 16],
  ])('begin on %d cores with %i', (cores, places) => {
    expect(startsIn(machine(cores).desired(many(30)))).toHaveLength(places);
  });

  it('report who waits, and count as overload only on a busy machine', () => {
    const m = machine(1);
    m.desired(many(30));
    expect(m.core.facts().at(-1)).toMatchObject({ state: 'preparing', error: 'waits for its turn to start' });
    m.load(false);
    expect([m.queued(), m.core.crowdedAt()]).toEqual([26, -Infinity]);
    m.load(true);
    expect([m.queued(), m.core.crowdedAt()]).toEqual([26, m.now]);
  });

  it.each([
    ['goes on', true, 120_000, 123_000],
    ['ends', false, 0, 3000],
  ])('count the load after the last start as overload, and stop measuring if it %s', (_, isBusy, overloadMs, endMs) => {
    const [m, all] = [machine(1), many(3)];
    m.desired(all);
    m.load(true);
    const since = m.now;
    for (const one of all) {
      m.started(one);
      m.load(false);
    }
    expect(m.queued()).toBe(0);
    const measuresAgain = () => {
      m.clock(m.now + 300);
      const effects = m.core.step({ type: 'load', cores: 1, isBusy, cpuMs: new Map() }, m.now as never, 0 as never);
      return effects.some(({ type }) => type === 'measure-load');
    };
    while (measuresAgain() && m.now < since + 600_000);
    expect(Math.abs(m.core.crowdedAt() - since - overloadMs)).toBeLessThanOrEqual(300);
    expect(Math.abs(m.now - since - endMs)).toBeLessThanOrEqual(300);
  });

  it('free a place when a replica stops computing, and report what its start cost', () => {
    const [m, all] = [machine(1), many(4)];
    m.desired(all);
    for (const one of all.slice(0, 2)) m.started(one);
    expect(
      m.load(true, [
        [all[0], 150],
        [all[1], 150],
      ]),
    ).toEqual([]);
    expect(
      m.load(true, [
        [all[0], 152],
        [all[1], 400],
      ]),
    ).toEqual(['cost t0 152']);
    expect(startsIn(m.load(true, [[all[1], 401]]))).not.toEqual([]);
  });

  it('free a place when a replica is healthy, although it goes on computing', () => {
    const [m, all] = [machine(1), many(3, { healthCheck })];
    m.desired(all);
    for (const one of all.slice(0, 2)) m.started(one);
    m.load(true, [
      [all[0], 150],
      [all[1], 150],
    ]);
    m.until(m.now + 5000);
    expect(startsIn(m.health(all[0], true))).toEqual([]);
    expect(startsIn(m.health(all[1], true))).toEqual(['t2']);
  });

  it.each([
    ['computes for ever', true, 10_000],
    ['never starts', false, 20_000],
  ])('go on after a replica that %s', (_, runs, limitMs) => {
    const [m, all] = [machine(1), many(3)];
    const since = m.now;
    m.desired(all);
    if (runs) for (const one of all.slice(0, 2)) m.started(one);
    while (m.queued() > 0 && m.now < since + 60_000)
      m.load(true, [
        [all[0], m.now],
        [all[1], m.now],
      ]);
    expect(m.now - since - limitMs).toBeGreaterThanOrEqual(0);
    expect(m.now - since - limitMs).toBeLessThanOrEqual(300);
  });

  it('give no place to a start that waits for a dependency or an image', () => {
    const [m, all] = [machine(1), many(4)];
    m.desired(all);
    const waits = (i: number, cause: object) =>
      m.run({
        type: 'start-progress',
        replicaId: formatReplicaId(all[i] as DesiredReplica),
        words: 'waits',
        cause: cause as never,
      });
    expect(startsIn(waits(0, { kind: 'dependency', task: 't3', isBlocked: false }))).toEqual(['t2']);
    expect(startsIn(waits(1, { kind: 'image-transfer' }))).toEqual(['t3']);
  });

  it('measure nothing while the only start waits for its dependency', () => {
    const [m, [one]] = [machine(1), many(1) as [DesiredReplica]];
    const replicaId = formatReplicaId(one);
    const measures = (event: object) =>
      m.core.step(event as never, m.now as never, 0 as never).some(({ type }) => type === 'measure-load');
    m.desired([one]);
    m.run({
      type: 'start-progress',
      replicaId,
      words: 'waits',
      cause: { kind: 'dependency', task: 'db', isBlocked: false },
    });
    expect(measures({ type: 'load', cores: 1, isBusy: true, cpuMs: new Map() })).toBe(false);
    expect(measures({ type: 'start-progress', replicaId, words: '' })).toBe(true);
  });

  it('go by priority, then stack by stack with dependencies first, and keep a small stack together', () => {
    const m = machine(1);
    const all = [ofStack('old', 'app', 1, { depth: 1 }), ofStack('new', 'db', 9), ofStack('old', 'db', 1)];
    const urgent = [2, 1, 0].map((depth) => ofStack('dns', `${depth}`, 20, { priority: 5, depth }));
    expect(startsIn(m.desired([...all, ...urgent]))).toEqual(['dns-0', 'dns-1', 'dns-2']);
    for (const one of urgent) m.started(one);
    expect(startsIn(m.load(true))).toEqual(['old-db', 'old-app']);
  });

  it('let no lower priority share the core of a higher one, although its stack has begun or there is CPU to spare', () => {
    const m = machine(1);
    const [cache, app] = [ofStack('low', 'cache', 1), ofStack('low', 'app', 1, { depth: 1 })];
    const urgent = ofStack('dns', 'app', 20, { priority: 5 });
    expect(startsIn(m.desired([cache]))).toEqual(['low-cache']);
    m.load(false);
    expect(startsIn(m.desired([cache, app, urgent]))).toEqual(['dns-app']);
    m.started(cache);
    expect(startsIn(m.load(false))).toEqual([]);
    m.started(urgent);
    expect(startsIn(m.load(false, [[urgent, 150]]))).toEqual([]);
    expect(startsIn(m.load(false, [[urgent, 151]]))).toEqual(['low-app']);
  });

  it('speed up where the load has another cause', () => {
    const [m, all] = [machine(1), many(60)];
    let rounds = 0;
    for (let effects = m.desired(all); m.queued() > 0 || effects.length > 0; rounds++) {
      for (let names = startsIn(effects); names.length > 0;)
        names = names.flatMap((name) => startsIn(m.started(all[Number(name.slice(1))] as DesiredReplica)));
      effects = m.load(true);
    }
    expect(rounds).toBeLessThanOrEqual(8);
  });

  it('let evacuated replicas wait for each other, but not for the others', () => {
    const m = machine(1);
    const others = many(5);
    const evacuated = ['a', 'b', 'c'].map((name) => service(name, {}, { precedence: 'evacuated' }));
    m.desired(others);
    expect(startsIn(m.desired([...others, ...evacuated]))).toEqual(['a', 'b']);
  });

  it('give no precedence at a boot', () => {
    const all = many(5).map((one) => ({ ...one, precedence: 'immediate' as const }));
    expect(startsIn(machine(1).desired(all))).toHaveLength(2);
  });

  it('start a new dependency at once if a replica that takes no turn waits for it', () => {
    const m = machine(1);
    const others = many(5);
    const web = service('web', {}, { precedence: 'immediate' });
    m.desired(others);
    expect(startsIn(m.desired([...others, web, service('db', { name: 'db' })]))).toEqual(['web']);
    const cause = { kind: 'dependency', task: 'db', isBlocked: false } as const;
    const waits = m.run({ type: 'start-progress', replicaId: formatReplicaId(web), words: 'waits', cause });
    expect(startsIn(waits)).toEqual(['db']);
  });

  it('leave out jobs and one-off commands', () => {
    const m = machine(1);
    expect(startsIn(m.desired([...many(5), service('job', { job: 'j' }), service('run', { oneOff: true })]))).toEqual([
      't0',
      't1',
      'job',
      'run',
    ]);
  });
});

describe('health checks on a busy machine', () => {
  it('leave a successor alone while it computes, and check it when it stops', () => {
    const [m, one] = [machine(1), service('t', { healthCheck }, { isSuccessor: true })];
    m.desired([one]);
    m.load(true);
    m.started(one);
    for (const ms of [300, 600, 900]) expect(m.load(true, [[one, ms]])).toEqual([]);
    expect(m.load(true, [[one, 901]])).toEqual([`check-health ${formatReplicaId(one)}`]);
  });

  it.each([
    [false, 10_000],
    [true, 130_000],
  ])('restart a hung replica (checks are late: %s) after %i ms', (isLate, expectedMs) => {
    const [m, one] = [machine(1), service('t', { healthCheck })];
    m.desired([one]);
    m.started(one);
    m.until(m.now + 5000);
    m.health(one, true);
    const since = m.now;
    do m.until(m.now + 5000);
    while (m.health(one, false, isLate).length === 0 && m.now < since + 600_000);
    expect(m.now - since).toBe(expectedMs);
  });

  it.each([
    ['stop', true],
    ['leave', false],
  ])("%s a stack's hung replica after a freeze (it had passed a check: %s)", (_, hasPassed) => {
    const m = machine(1);
    const one = wanted(1, { onPartition: 'stop', stack: 'shop', service: 'app', healthCheck, onUnhealthy: 'stop' });
    m.desired([], true);
    m.desired([one], true);
    m.lease(1, m.now + 9000);
    m.started(one);
    m.until(m.now + 5000);
    if (hasPassed) m.health(one, true);
    m.until(m.now + 5000);
    expect(m.fact()?.cause).toEqual({ kind: 'frozen' });
    m.lease(1, m.now + 600_000);
    for (let i = 0; i < 3; i++) {
      m.until(m.now + 5000);
      m.health(one, false);
    }
    expect(m.fact()?.state).toBe(hasPassed ? 'stopping' : 'running');
  });

  it('say that the health is not known from a late check until a check passes', () => {
    const [m, one] = [machine(1), service('t', { healthCheck })];
    m.desired([one]);
    m.started(one);
    const errors = [true, false, true].map((ok) => {
      m.until(m.now + 5000);
      m.health(one, ok, !ok);
      return m.fact()?.error;
    });
    expect(errors).toEqual(['', expect.stringContaining('its health is not known'), '']);
  });
});

describe('a start whose lease expires', () => {
  const one = wanted(1, { onPartition: 'stop' });
  const replicaId = formatReplicaId(one);
  function starting() {
    const m = machine(1);
    m.desired([]);
    m.desired([one]);
    expect(m.lease(1, m.now + 3000)).toEqual([`start ${replicaId}`]);
    return m;
  }

  it('goes on with the next renewal if it runs nothing yet', () => {
    const m = starting();
    expect([m.until(m.now + 10_000), m.lease(1, m.now + 60_000), m.until(m.now + 30_000)]).toEqual([[], [], []]);
    expect([m.run({ type: 'launching', replicaId }), m.started(one), m.fact()?.state]).toEqual([[], [], 'running']);
  });

  it('is given up after 15 s without one', () => {
    const m = starting();
    expect([m.until(m.now + 16_900), m.until(m.now + 200)]).toEqual([[], [`kill ${replicaId}`]]);
  });

  it.each(['before', 'after'])('is killed if the driver begins to launch it %s that', (when) => {
    const m = starting();
    const launch = () => m.run({ type: 'launching', replicaId });
    const effects =
      when === 'before' ? [...launch(), ...m.until(m.now + 2000)] : [...m.until(m.now + 2000), ...launch()];
    expect(effects).toEqual([`kill ${replicaId}`]);
  });
});
