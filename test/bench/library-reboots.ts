import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { dataRiskOf } from '#features/monitoring/status/task-risks.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { ALLOWED_RATIO, FLOOR, LONG_MS, PEER_HOSTS, sizeName, untilSettled } from './library-steps.ts';
import type { Library } from './library-uses.ts';
import { MB } from './replication-cluster.ts';
import { type Comparison, limitTotal, type Series } from './report.ts';

// The part `reboots` of `library`: what the loss and the return of the library's machine cost until its data is protected again.

const [CUT, RETURN, REBOOT] = ['power cut', 'return', 'reboot'];
const [SECOND_CUT, SECOND_RETURN] = ['second power cut', 'second return'];
const STORED = 'after two cuts, two moves back and a reboot, the library is stored';
const LIBRARY_TASK = 'photos-app';
const POLL_MS = 1000;
/** Counting ends after a span in which little was sent. It is longer than a round of the peers' maintenance, which starts repairs. */
const QUIET = { ms: 12_000, bytes: 5 * MB };
/** Larger backups get no test restore in the background. */
const TESTED_BYTES = 8 * 1024 ** 3;
/** Two live copies and two backups with their checksums and indexes. The same directories hold the database, the images and the journals. */
const ALLOWED_STORED = { times: 4.1, otherBytes: 750 * MB };
const NEW_BOOT_ID = `cat /proc/sys/kernel/random/uuid >/run/boot-id
  mount --bind /run/boot-id /proc/sys/kernel/random/boot_id`;

export const REBOOTS_SETTING = [
  `reboots: counted until status is calm, a backup has followed, and the hosts have sent under ${QUIET.bytes / MB} MB in ${QUIET.ms / 1000} s`,
  'reboots: while the machine is off, status still reports its missing copies; the power cut is counted until nothing else is left',
  'reboots: a library under 1 GiB is copied to the third machine at once; a larger one only after an absence of 3 minutes for each GiB, or 15 minutes',
  `reboots: the figures include the database, which is on the same machine; a ratio takes those under ${FLOOR.sentMb} MB as ${FLOOR.sentMb} MB`,
];

const tasksOf = async ({ fleet }: Library): Promise<TaskView[]> =>
  (await fleet.request<{ items: TaskView[] }>('GET', '/v1/tasks')).items;

/** While a machine is off, the copies that nobody is making are excused. */
function isCalm(task: TaskView, since: number, isOneOff: boolean): boolean {
  if (task.state !== 'running' || (task.data?.recoveryPointAt ?? 0) <= since || task.data?.progress) return false;
  const risk = dataRiskOf(task);
  return risk === undefined || (isOneOff && risk.missingCopies !== undefined && !risk.catchingUp?.length);
}

async function untilCalm(library: Library, since: number): Promise<void> {
  const isOneOff = PEER_HOSTS.some((host) => !library.lab.isUp(host));
  const areCalm = async () => (await tasksOf(library)).every((task) => isCalm(task, since, isOneOff));
  await until('status is calm', LONG_MS, areCalm, POLL_MS);
}

async function untilQuiet({ lab }: Library): Promise<void> {
  const hosts = PEER_HOSTS.filter((host) => lab.isUp(host));
  const sentBytes = (): number => hosts.reduce((sum, host) => sum + lab.counters(host).txBytes, 0);
  for (let before = Number.NEGATIVE_INFINITY; sentBytes() - before >= QUIET.bytes; await delay(QUIET.ms))
    before = sentBytes();
}

/** `act` returns the time after which a backup must have been taken. */
async function measureEvent(library: Library, event: string, act: () => Promise<number>): Promise<void> {
  const { meter } = library;
  const begunAt = Date.now();
  await meter.countAcrossBoots(event, async () => {
    const since = await act();
    await untilCalm(library, since);
    meter.record(`${event}: calm after`, 's', (Date.now() - begunAt) / 1000);
    await untilQuiet(library);
    await untilCalm(library, since);
  });
  const { slots = [] } = (await tasksOf(library)).find(({ name }) => name === LIBRARY_TASK) ?? {};
  meter.record(`${event}: live copies of the library afterwards`, 'copies', slots[0]?.replication?.inSync.length ?? 0);
}

async function cutPower({ fleet, lab, meter }: Library, host: number): Promise<number> {
  fleet.setReachable([host], false);
  meter.sampleTraffic();
  await lab.kill(host);
  return Date.now();
}

async function boot({ fleet, lab }: Library, host: number): Promise<number> {
  await lab.start(host);
  await lab.run(host, ['sh', '-ec', NEW_BOOT_ID]);
  await fleet.restart(host);
  return Date.now();
}

async function reboot(library: Library, host: number): Promise<number> {
  const { fleet, lab } = library;
  fleet.setReachable([host], false);
  const shutDown = [process.execPath, peerProgram(), '--data-dir', join(lab.homeInside, 'task-org'), '--shutdown'];
  await lab.run(host, shutDown, { timeoutMs: LONG_MS });
  await cutPower(library, host);
  return await boot(library, host);
}

/** Both services, so that each event finds them on the same machine. */
async function moveTo(library: Library, host: number): Promise<void> {
  const { app } = library;
  await untilSettled(library);
  for (const { name, node } of await tasksOf(library))
    if (node !== nodeName(host)) await app.taskOrg('migrate', name, '--to', nodeName(host));
  await untilSettled(library);
  await app.backUp();
  await untilCalm(library, 0);
  await untilQuiet(library);
}

export async function measureReboots(library: Library): Promise<void> {
  const { app, meter, libraryBytes } = library;
  const { host } = await app.containerOf('app');
  // Otherwise the first test restores in the background would fall into an event.
  for (const { name } of await tasksOf(library))
    if (name !== LIBRARY_TASK || libraryBytes <= TESTED_BYTES) await app.taskOrg('backup', 'verify', name);
  await moveTo(library, host);
  for (const [cut, back] of [
    [CUT, RETURN],
    [SECOND_CUT, SECOND_RETURN],
  ] as const) {
    await measureEvent(library, cut, () => cutPower(library, host));
    await app.upload();
    await measureEvent(library, back, () => boot(library, host));
    await moveTo(library, host);
  }
  await measureEvent(library, REBOOT, () => reboot(library, host));
  meter.record(STORED, 'times', (await meter.storedBytes()) / libraryBytes);
}

interface Size {
  readonly sizeBytes: number;
  readonly series: readonly Series[];
}

const figureOf = ({ series }: Size, metric: string): number =>
  series.find((one) => one.metric === metric)?.samples[0] ?? Number.NaN;

export function compareReboots(small: Size | undefined, large: Size): Comparison[] {
  const allowed = ALLOWED_STORED.times + ALLOWED_STORED.otherBytes / large.sizeBytes;
  const stored = limitTotal(`${STORED}, ${sizeName(large)}`, figureOf(large, STORED), allowed);
  if (small === undefined) return [stored];
  const ratios = [REBOOT, CUT, RETURN, SECOND_CUT, SECOND_RETURN]
    .flatMap((event) => [`${event}: read`, `${event}: sent`])
    .map((metric) => {
      const floored = (size: Size): number => Math.max(figureOf(size, metric), FLOOR.sentMb);
      const name = `${metric}, ${sizeName(large)} / ${sizeName(small)}`;
      return limitTotal(name, floored(large) / floored(small), ALLOWED_RATIO);
    });
  return [...ratios, stored];
}
