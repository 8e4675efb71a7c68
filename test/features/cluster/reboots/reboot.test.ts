import { describe, expect, test } from 'vitest';
import { DEFAULT_POWER_CUT_WAIT_MS } from '#core/master/cold-start.ts';
import {
  absences,
  endAbsence,
  endReboot,
  rebootSchedule,
  setSchedule,
} from '#features/cluster/reboots/core/records.ts';
import { taskId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { makeSpec } from '#test/simulate/campaign.ts';
import { type Host, Site, TIMEOUT_MS } from './site.ts';

const LOCAL = { volumes: [{ name: 'data', path: '/data', readOnly: false }] };
const others = (site: Site, but: Host) => site.hosts.filter((host) => host !== but) as [Host, Host];
const cancel = (site: Site) => site.command(endReboot, { id: site.reboot?.id ?? 0, state: 'cancelled', reason: '' });

/** Runs a task, and records the hosts on which it starts from then on. */
async function withTask(site: Site, spec: TaskSpec) {
  site.world.submit(site.master.machine, spec);
  await site.wait(5000);
  const holder = site.hosts.find(({ machine }) => machine.replicas.size > 0) as Host;
  const starts: boolean[] = [];
  site.world.observers.add({ onReplicaRuns: (machine) => void starts.push(machine === holder.machine) });
  const waiting = () => site.master.machine.peer?.waiting().get(taskId(`t-${spec.name}`))?.reason;
  return { holder, startsAtHome: starts, waiting };
}

describe('a reboot', { timeout: 60_000 }, () => {
  test.each([1, 2, 3, 5])('takes each of %i machines once, alone, and the master last', async (count) => {
    const site = new Site(count);
    await withTask(site, makeSpec('db', true));
    const { master } = site;
    await site.start();
    expect(await site.start()).toBe(false);
    await site.finish();
    await site.wait(30_000);
    expect(site.hosts.map((host) => site.turnOf(host)?.state)).toEqual(site.hosts.map(() => 'rebooted'));
    expect(site.orders.map(({ othersUp }) => othersUp)).toEqual(site.hosts.map(() => count - 1));
    expect([site.reboot?.state, site.orders.at(-1)?.host === master]).toEqual(['done', true]);
    expect(site.hosts.filter(({ machine }) => machine.replicas.size > 0)).toHaveLength(1);
    expect(site.reboot?.reason).toBe('');
  });

  test('names a task that cannot start again afterwards', async () => {
    const site = new Site(3);
    await withTask(site, makeSpec('db', true));
    await withTask(site, makeSpec('web', false));
    await site.start();
    await site.wait(10 * TIMEOUT_MS, () => site.orders.length === 3);
    site.world.submit(site.master.machine, { ...makeSpec('media', false), constraints: ['node.labels.nas==yes'] });
    await site.finish();
    expect(site.reboot).toMatchObject({ state: 'done', reason: 'these tasks were not running at its end: media' });
  });

  test('skips machines that have opted out or do not ask for it', async () => {
    const site = new Site(3);
    const [optedOut, asking] = site.hosts as [Host, Host];
    optedOut.problem = 'it has opted out';
    for (const host of [optedOut, asking]) host.isRebootRequired = true;
    await site.start(true);
    await site.finish();
    expect(site.hosts.map((host) => site.turnOf(host)?.state)).toEqual(['skipped', 'rebooted', 'skipped']);
    expect(site.orders).toHaveLength(1);
  });

  test('waits for a voter that is off, says so, and gives up in time', async () => {
    const site = new Site(3);
    const [off, next] = others(site, site.master);
    off.machine.powerOff();
    await site.start();
    await site.wait(20_000);
    expect(site.turnOf(next)?.detail).toMatch(/waits for \S+, which does not answer/);
    await site.finish();
    expect([site.reboot?.state, site.orders.length]).toEqual(['stopped', 0]);
  });

  test.each([
    ['stays-off', 'does not answer'],
    ['refuses', 'planted refusal'],
    ['ignores', 'is stopping'],
  ] as const)('stops at a machine that %s, and orders it only once', async (behaviour, reason) => {
    const site = new Site(3);
    for (const host of site.hosts) host.behaviour = behaviour;
    await site.start();
    await site.finish();
    expect(site.reboot).toMatchObject({ state: 'stopped', reason: expect.stringContaining(reason) });
    const { machine } = (site.orders[0] as { host: Host }).host;
    machine.killAgent(500);
    machine.powerOn();
    await site.wait(30_000);
    expect([site.orders.length, absences.all(site.state).size]).toEqual([1, 0]);
  });

  test('is not repeated by an agent that crashes after the order', async () => {
    const site = new Site(3);
    for (const host of site.hosts) host.behaviour = 'ignores';
    await site.start();
    await site.wait(30_000, () => site.orders.length > 0);
    site.orders[0]?.host.machine.killAgent(500);
    await site.wait(20_000);
    expect([site.reboot?.reason, site.orders.length]).toEqual([expect.stringContaining('its peer restarted'), 1]);
  });

  test('takes no machine twice, whenever the power of the site is cut', async () => {
    for (let afterMs = 1000; afterMs < 40_000; afterMs += 7700) {
      const site = new Site(3, `cut-${afterMs}`);
      await site.start();
      await site.wait(afterMs);
      for (const { machine } of site.hosts) machine.powerOff();
      for (const { machine } of site.hosts) machine.powerOn();
      await site.finish();
      expect([site.reboot?.state, site.orders.length <= 2]).toEqual(['done', true]);
      expect(new Set(site.orders.map(({ host }) => host)).size).toBe(site.orders.length);
    }
  });

  test('that is cancelled takes no further machine', async () => {
    const site = new Site(3);
    await site.start();
    await site.wait(30_000, () => site.orders.length > 0);
    await cancel(site);
    await site.wait(TIMEOUT_MS / 2);
    expect(site.hosts.map((host) => site.turnOf(host)?.state).sort()).toEqual(['rebooted', 'waiting', 'waiting']);
  });

  test.each([true, false])(
    'keeps a task with volumes without backup on its machine (exclusive: %s)',
    async (exclusive) => {
      const site = new Site(3);
      const { holder, startsAtHome } = await withTask(site, { ...makeSpec('db', exclusive), ...LOCAL });
      await site.start();
      await site.wait(10 * TIMEOUT_MS, () => site.turnOf(holder)?.state === 'rebooting');
      expect(site.turnOf(holder)?.detail).toBe('interrupted until it is back: db');
      await site.finish();
      await site.wait(10_000);
      expect(startsAtHome).toEqual([true]);
    },
  );

  test('that is cancelled does not let such a task start without its data', async () => {
    const site = new Site(3);
    const { holder, startsAtHome, waiting } = await withTask(site, { ...makeSpec('db', true), ...LOCAL });
    holder.behaviour = 'stays-off';
    await site.start();
    await site.finish();
    await site.wait(TIMEOUT_MS / 2);
    expect([startsAtHome, waiting()]).toEqual([[], expect.stringContaining('not back from its reboot')]);
    await cancel(site);
    await site.wait(10_000);
    expect([startsAtHome, waiting()]).toEqual([[], expect.stringContaining('the only copy of its volumes')]);
  });
});

describe('a schedule', { timeout: 60_000 }, () => {
  const schedule = (site: Site, inMs: number) =>
    site.command(setSchedule, {
      schedule: {
        cron: '0 4 1 1 *',
        timezone: 'UTC',
        ifRequired: false,
        timeoutMs: TIMEOUT_MS,
        nextAt: Math.round(site.world.wallNow() + inMs),
      },
    });

  test('fires once, but not long after its time, nor after a machine has failed', async () => {
    const site = new Site(3);
    for (const host of site.hosts) host.behaviour = 'refuses';
    await schedule(site, -7_200_000);
    await site.wait(5000);
    expect(site.reboot).toBeUndefined();
    for (let time = 0; time < 2; time++) {
      await schedule(site, 5000);
      await site.wait(30_000);
      expect([site.reboot?.state, site.orders.length]).toEqual(['stopped', 1]);
    }
    expect(rebootSchedule(site.state)?.nextAt).toBeGreaterThan(site.world.wallNow());
  });
});

describe('a shutdown', { timeout: 60_000 }, () => {
  async function shutDown(site: Site): Promise<void> {
    let isStopped = false;
    void Promise.all(site.hosts.map(({ agent }) => agent.shutDown(600_000))).then(() => (isStopped = true));
    await site.wait(TIMEOUT_MS, () => isStopped);
    await site.wait(1000);
    for (const { agent } of site.hosts) await agent.switchOff();
    await site.wait(5000);
  }

  test.each([
    ['has volumes without backup', { ...makeSpec('db', true), ...LOCAL }],
    ['may run without a majority', { ...makeSpec('db', false), ...LOCAL }],
    ['lacks its last backup', makeSpec('db', true, 1, '10s')],
  ])('makes a task that %s wait for its machine, which may start last', async (_name, spec) => {
    const site = new Site(3);
    const { holder, startsAtHome } = await withTask(site, spec);
    site.world.backups.failingOn.add(holder.machine);
    await shutDown(site);
    for (const { machine } of [...others(site, holder), holder]) {
      expect([machine.up, startsAtHome]).toEqual([false, []]);
      machine.powerOn();
      await site.wait(40_000);
    }
    expect([startsAtHome, site.orders.length, absences.all(site.state).size]).toEqual([[true], 3, 0]);
  });

  test.each([true, false])(
    'lets a backed-up task start elsewhere if it is saved (%s), or on request',
    async (isSaved) => {
      const site = new Site(3);
      const { holder, startsAtHome } = await withTask(site, makeSpec('db', true, 1, '10s'));
      if (!isSaved) site.world.backups.failingOn.add(holder.machine);
      await shutDown(site);
      for (const { machine } of others(site, holder)) machine.powerOn();
      await site.wait(isSaved ? 20_000 : DEFAULT_POWER_CUT_WAIT_MS + 20_000);
      expect(startsAtHome).toEqual(isSaved ? [false] : []);
      await site.command(endAbsence, { node: holder.machine.id });
      await site.wait(10_000);
      expect(startsAtHome).toEqual([false]);
    },
  );

  test('ends a reboot, which does not go on after the start', async () => {
    const site = new Site(3);
    await site.start();
    await site.wait(30_000, () => absences.all(site.state).size > 0);
    await shutDown(site);
    for (const { machine } of site.hosts) machine.powerOn();
    await site.wait(30_000);
    expect(site.orders.map(({ action }) => action)).toEqual(['poweroff', 'poweroff', 'poweroff']);
    expect(site.reboot?.state).toBe('cancelled');
  });

  test('does not switch off a machine that has opted out, or was not asked to stop', async () => {
    const site = new Site(2);
    const [optedOut] = site.hosts as [Host];
    optedOut.problem = 'it has opted out';
    expect(await optedOut.agent.shutDown(1000)).toEqual({ obstacle: 'it has opted out' });
    for (const { agent } of site.hosts) await agent.switchOff();
    expect(site.orders).toEqual([]);
  });
});
