import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { commandName, signalPid } from '#chaos/scenario/hosts/processes.ts';
import { until } from '#chaos/scenario/until.ts';
import { pollUntil } from '#driver/retry.ts';
import type { TieBreakerView } from '#model/tie-breaker.ts';
import { asFinding, estimateMs, listBackups, readStatus, survive, untilCalm } from './checks.ts';
import type { Turn } from './commands.ts';
import { Finding } from './oracle.ts';
import type { Incident } from './schedule.ts';
import type { Site } from './site.ts';

const WAIT_MS = 120_000;
/** For a failover of which there is no estimate. */
const FAILOVER_MS = 60_000;

const machineOf = async ({ fleet }: Site, task: string): Promise<number> =>
  (await fleet.tasks()).find(({ name }) => name === task)?.slots[0]?.node ?? 1;

async function cut({ site, machine }: Pick<Turn, 'site' | 'machine'>): Promise<void> {
  const expectedMs = await estimateMs(site, machine);
  const tookMs = await survive(site, machine, 2 * expectedMs, 'false-calm');
  site.note(`the failover took ${tookMs} ms, and ${expectedMs} ms were expected`);
}

/** The second machine loses power at the first moment at which the cluster says that it may. */
async function inTurn({ site, machine }: Turn): Promise<void> {
  const [second = 1] = site.others(machine);
  await cut({ site, machine });
  await site.powerOn(machine);
  if (site.machines.length === 2) {
    const claimsIt = async () =>
      (await site.fleet.client(second).request<TieBreakerView>('GET', '/v1/cluster/tie-breaker')).message.includes(
        'either machine can take over',
      );
    await until('either machine can take over', WAIT_MS, claimsIt, 100).catch(asFinding('false-alarm'));
  } else await untilCalm(site, second);
  await survive(site, second, FAILOVER_MS, 'false-claim');
  await site.powerOn(second);
}

/** The engine takes a minute to start a container, and meanwhile the other machines stall until its lease has run out. */
async function slowStart({ site, project }: Turn): Promise<void> {
  const task = `${project}-app`;
  const host = await machineOf(site, task);
  await site.must(host, ['stop', task]);
  const log = join(site.lab.paths(host).log, 'task-org-peer');
  const timedOutStops = (): number => readFileSync(log, 'utf8').split('replica did not stop').length;
  const before = timedOutStops();
  const containerd = site.lab.pids(host).filter((pid) => commandName(pid) === 'containerd');
  for (const pid of containerd) signalPid(pid, 'SIGSTOP');
  const started = site.cli(host, ['start', task]);
  await delay(5000);
  for (const other of site.others(host)) await site.lab.freeze(other);
  await delay(15_000);
  for (const other of site.others(host)) await site.lab.thaw(other);
  // The engine must return before its machine is evacuated, so that the same replica starts again.
  await pollUntil(() => timedOutStops() > before, { everyMs: 100, timeoutMs: 45_000 });
  for (const pid of containerd) signalPid(pid, 'SIGCONT');
  await started;
  await untilCalm(site, host);
  // It may have failed over, and only that machine is in doubt.
  await site.cli(host, ['migrate', task, '--to', nodeName(host)]);
}

/** What a wrong clock might prune. Retention keeps the first backup and the first snapshot, while later ones come and go. */
async function readKept(site: Site, host: number): Promise<string[]> {
  const lines = async (...args: string[]) => (await site.must(host, [...args, '--quiet'])).split('\n');
  const backups = [...Map.groupBy(await listBackups(site), ({ task }) => task).values()];
  return [
    ...(await lines('api-token', 'ls')).map((id) => `the API token ${id}`),
    ...backups.map((all) => `the backup ${all.at(-1)?.id} of ${all[0]?.task}`),
    `the off-site snapshot ${(await lines('offsite', 'snapshots')).at(-1)}`,
  ];
}

/** The owner works at a machine with a wrong clock until `status` names it. The clock then jumps back. */
async function wrongClock({ site, machine, clock, project, number }: Turn): Promise<void> {
  const [other = 1] = site.others(machine);
  await site.must(other, ['api-token', 'create', `before-${number}`, '--role', 'viewer', '--expires', '90d']);
  const before = await readKept(site, other);
  site.clock(machine).set(clock);
  await site.cli(machine, ['api-token', 'create', `during-${number}`, '--role', 'viewer', '--expires', '1d']);
  await site.cli(machine, ['backup', 'now', '--stack', project]);
  await site.cli(machine, ['offsite', 'now']);
  const namesIt = async () =>
    (await readStatus(site, other)).problems.some(
      ({ name, problem }) => name === nodeName(machine) && problem.includes('its clock is'),
    );
  await until(`status names the clock of ${nodeName(machine)}`, WAIT_MS, namesIt, 5000).catch(asFinding('false-calm'));
  site.clock(machine).set('right');
  const after = await readKept(site, other);
  const gone = before.filter((one) => !after.includes(one));
  if (gone.length > 0) throw new Finding('lost', `a wrong clock has removed ${gone.join(', ')}`);
  await site.cli(other, ['api-token', 'rm', `before-${number}`, `during-${number}`]);
}

export const INCIDENT_PLAYS: Readonly<Record<Incident, (turn: Turn) => Promise<unknown>>> = {
  cut: async ({ site, project }) => {
    const machine = await machineOf(site, `${project}-app`);
    await cut({ site, machine });
    await site.powerOn(machine);
  },
  'in-turn': inTurn,
  'slow-start': slowStart,
  'wrong-clock': wrongClock,
  reboot: ({ site, machine }) => site.shutDown(machine).then(() => site.powerOn(machine)),
  'leave-join': async ({ site, machine }) => {
    await site.must(machine, ['node', 'leave', '--yes']);
    await site.powerOff(machine);
    await site.joinAnew(machine);
  },
  replace: async (turn) => {
    const { site, machine } = turn;
    const [survivor = 1] = site.others(machine);
    await cut(turn);
    await until(
      'the dead machine is removed',
      WAIT_MS,
      () => site.must(survivor, ['node', 'rm', '--yes', nodeName(machine)]),
      3000,
    );
    await site.joinAnew(machine);
  },
};
