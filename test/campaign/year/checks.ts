import { setTimeout as delay } from 'node:timers/promises';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { until } from '#chaos/scenario/until.ts';
import type { Entries } from '#features/data/backup-files/schemas.ts';
import type { Problem } from '#features/monitoring/status/text.ts';
import type { BackupView, WhatIfView } from '#services/api/schemas-data.ts';
import { Finding, type FindingKind } from './oracle.ts';
import type { Site } from './site.ts';

// Checks `status` both ways: it must become calm by itself, and what it then says must hold.

const SETTLE_MS = 180_000;
const STATUS_EVERY_MS = 1500;
/** A machine's death takes some seconds to notice. */
const CALM_WHILE_DOWN_MS = 20_000;
/** Twelve intervals. */
const BACKUP_WITHIN_MS = 60_000;
const ANSWERED_WITHIN_MS = 2500;

export interface Status {
  readonly problems: readonly Problem[];
  readonly operations?: readonly { readonly what: string; readonly phase: string }[];
}

export const asFinding =
  (kind: FindingKind) =>
  (error: Error): never => {
    throw error instanceof Finding ? error : new Finding(kind, error.message);
  };

export async function readStatus(site: Site, host: number): Promise<Status> {
  const { code, stdout, stderr } = await site.cli(host, ['status', '--format', 'json']);
  if (stdout === '') throw new Error(`task-org status exited with ${code}: ${stderr.trim()}`);
  return JSON.parse(stdout);
}

export async function listBackups(site: Site): Promise<BackupView[]> {
  return (await site.fleet.request<{ items: BackupView[] }>('GET', '/v1/backups')).items;
}

export const acknowledged = (site: Site, project: string): number => site.home.writesOf(project).at(-1)?.count ?? 0;

/** The owner discards the branches that a restore or a rollback of these tasks has made. No other step replaces data. */
async function checkBranches(site: Site, host: number, restored: readonly string[]): Promise<void> {
  for (const { kind, task, id, reason } of await listBackups(site)) {
    if (kind !== 'branch') continue;
    if (!restored.includes(task)) throw new Finding('branch', `${task} has the branch ${id}: ${reason}`);
    await site.cli(host, ['volume', 'discard', '--yes', task, id]);
  }
}

/** Waits until every project answers, and `status` on `host` has neither a problem nor an operation. */
export async function untilCalm(site: Site, host: number, restored: readonly string[] = []): Promise<void> {
  let calmSince = Date.now();
  let said = '';
  const isCalm = async (): Promise<boolean> => {
    const { problems, operations = [] } = await readStatus(site, host);
    const now = Date.now();
    const lines = [
      ...problems.map(({ name, problem }) => `${name}: ${problem}`),
      ...operations.map(({ what, phase }) => `${what}: ${phase}`),
    ];
    if (said !== lines.join('; ')) site.note(`status on node${host}: ${lines.join('; ') || 'no problem'}`);
    said = lines.join('; ');
    await checkBranches(site, host, restored);
    if (said !== '') {
      calmSince = now;
      throw new Error(said);
    }
    const answered = site.home.answersSince(now - ANSWERED_WITHIN_MS);
    const silent = site.home.names.filter((name) => !answered.has(name));
    if (silent.length > 0 && now - calmSince > CALM_WHILE_DOWN_MS)
      throw new Finding('false-calm', `status finds no problem, but ${silent} does not answer`);
    return silent.length === 0;
  };
  await until('status finds no problem', SETTLE_MS, isCalm, STATUS_EVERY_MS, (error) => error instanceof Finding).catch(
    asFinding('false-alarm'),
  );
}

const entryInBackup = (site: Site, project: string, path: string): Promise<Entries> =>
  site.fleet.request('GET', `/v1/volumes/${project}-app/entries?path=${path}`);

/** The newest backup of each application must soon have all writes that were acknowledged until now. */
export async function checkBackups(site: Site): Promise<void> {
  const owed = site.home.names.map((project) => ({ project, count: acknowledged(site, project) }));
  for (const { project, count } of owed) {
    const hasThem = async () => ((await entryInBackup(site, project, '/data/count')).entry?.sizeBytes ?? 0) >= count;
    await until(`a backup of ${project} has its first ${count} writes`, BACKUP_WITHIN_MS, hasThem, 500).catch(
      asFinding('false-calm'),
    );
  }
}

export const inApp = (site: Site, host: number, project: string, script: string): Promise<string> =>
  site.must(host, ['exec', `${project}-app`, 'sh', '-c', script]);

/** Writes a file, deletes it once a scheduled backup has it, and gets it back. `between` runs before the restore. */
export async function putBack(
  site: Site,
  host: number,
  project: string,
  name: string,
  between = async () => {},
): Promise<void> {
  const path = `/data/${name}`;
  await inApp(site, host, project, `rm -f /data/photo*; echo ${name} >${path}; sync ${path} /data`);
  const isSaved = async () => Boolean((await entryInBackup(site, project, path)).entry?.sizeBytes);
  await until(`a backup of ${project} has ${path}`, BACKUP_WITHIN_MS, isSaved, 500);
  await inApp(site, host, project, `rm ${path}; sync /data`);
  await between();
  await site.must(host, ['restore', '--yes', `${project}-app:${path}`]);
  const content = await inApp(site, host, project, `cat ${path}`);
  if (content !== name) throw new Finding('lost', `${path} of ${project} was restored as '${content}'`);
}

/** The longest time that `what-if` expects for a task of that machine. Without a task there, the master may still have to be replaced. */
export async function estimateMs(site: Site, machine: number): Promise<number> {
  const views: WhatIfView[] = [];
  for (const host of site.machines)
    views.push(JSON.parse(await site.must(machine, ['what-if', nodeName(host), '--format', 'json'])));
  const own = views[machine - 1]?.items ?? [];
  const stuck = own.find(({ expectedMs }) => expectedMs === null);
  if (stuck)
    throw new Finding(
      'false-calm',
      `status finds no problem, but what-if says that ${stuck.task} waits: ${stuck.reason}`,
    );
  return Math.max(
    ...(own.length > 0 ? own : views.flatMap(({ items }) => items)).map(({ expectedMs }) => expectedMs ?? 0),
  );
}

/** Cuts the power of a machine, which stays off. Every project must take a write within `limitMs`. Returns how long that took. */
export async function survive(site: Site, machine: number, limitMs: number, kind: FindingKind): Promise<number> {
  // The client would otherwise add its timeouts at the dead address.
  await site.home.startClient(site.others(machine), false);
  const cutAt = await site.powerOff(machine);
  const back = await site.home.untilBack(cutAt, Math.max(limitMs, BACKUP_WITHIN_MS)).catch(() => undefined);
  const tookMs = back && Math.max(...back.values());
  if (tookMs === undefined || tookMs > limitMs)
    throw new Finding(
      kind,
      `after a cut of node${machine}, the home was ${tookMs ? `back in ${tookMs} ms` : 'not back'}; the limit is ${limitMs} ms`,
    );
  await site.home.startClient(site.machines, false);
  await delay(1000);
  return tookMs;
}
