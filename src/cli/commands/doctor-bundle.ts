import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { constants, release } from 'node:os';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { gzipSync } from 'node:zlib';
import { pack } from 'tar-stream';
import { PROGRAM_DIR, RELEASE } from '#adapters/host/own-release.ts';
import type { ApiClient } from '#client/api-client.ts';
import { inParallel } from '#driver/in-parallel.ts';
import { createReportFilter, shownSetting } from '#features/monitoring/bug-reports/core.ts';
import type { Diagnostics } from '#features/monitoring/bug-reports/service.ts';
import { logTail } from '#features/cluster/local-install/client.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import type { ClusterView, EventView, NodeView, TaskList } from '#services/api/schemas.ts';
import { type Listing, note } from '#terminal/output.ts';
import { statusOf } from './status.ts';

const LIMIT = { tasks: 500, events: 2000, machines: 100, requestMs: 10_000, totalMs: 60_000, parallel: 16 };
const ERROR_NAMES = ['Error', 'TypeError', 'RangeError', 'TaskOrgError', ...Object.keys(constants.errno)];

/** What the peer could supply. `missing` has the reason for each part that it could not. */
async function collect(client: ApiClient) {
  const missing: { name: string; reason: string }[] = [];
  const deadline = AbortSignal.timeout(LIMIT.totalMs);
  async function get<T>(name: string, path: string): Promise<T | undefined> {
    const signal = AbortSignal.any([deadline, AbortSignal.timeout(LIMIT.requestMs)]);
    try {
      return await client.get<T>(`/v1/${path}`, signal);
    } catch (cause) {
      missing.push({ name, reason: signal.aborted ? 'no answer in time' : toTaskOrgError(cause).message });
      return undefined;
    }
  }
  function first<T>(name: string, items: readonly T[], limit: number): T[] {
    if (items.length > limit) missing.push({ name, reason: `only ${limit} are included` });
    return items.slice(0, limit);
  }
  const [cluster, nodes, all, events] = await Promise.all([
    get<ClusterView>('cluster', 'cluster'),
    get<Listing<NodeView>>('nodes', 'nodes'),
    get<TaskList>('tasks', 'tasks?all=true'),
    get<Listing<EventView>>('events', 'events'),
  ]);
  const machines = new Map<NodeView, Diagnostics>();
  await inParallel(first('machines', nodes?.items ?? [], LIMIT.machines), LIMIT.parallel, async (node) => {
    const answer = await get<Diagnostics>(`machines/${node.name}`, `nodes/${node.id}/diagnostics`);
    if (answer) machines.set(node, answer);
  });
  const isWell = ({ state }: { state: string }): number => Number(['running', 'finished', 'stopped'].includes(state));
  const tasks = first('tasks', all?.items.toSorted((a, b) => isWell(a) - isWell(b)) ?? [], LIMIT.tasks);
  const why: unknown[] = [];
  await inParallel(tasks, LIMIT.parallel, async ({ id, name }) => {
    why.push(...[(await get(`why/${name}`, `tasks/${id}/why`)) ?? []].flat());
  });
  const status = cluster && nodes && all && statusOf(cluster, nodes.items, all);
  const views = { status, cluster, nodes: nodes?.items, events: events?.items.slice(-LIMIT.events) };
  return { views: { ...views, ...(all && { tasks, why }) }, machines, missing };
}

/** Writes the archive for a bug report. Throws if `file` exists or cannot be written. */
export async function writeBundle(file: string, client: ApiClient, dataDir: string, doctor: unknown): Promise<void> {
  const { views, machines, missing } = await collect(client);
  const versions = { release: RELEASE, nodejs: process.version, kernel: release(), arch: process.arch };
  const report = { bundle: { time: new Date().toISOString(), ...versions, missing }, doctor, ...views };
  const dist = join(PROGRAM_DIR, 'dist');
  const program = readdirSync(dist).flatMap((name) => (name.endsWith('.js') ? readFileSync(join(dist, name)) : []));
  const filter = createReportFilter(program.join('\n'), ERROR_NAMES, report);
  const tar = pack();
  const add = (name: string, text: string) => tar.entry({ name: `task-org-bundle/${name}`, mode: 0o600 }, text);
  const json = (value: unknown): string => `${JSON.stringify(value, null, 2)}\n`;
  const filterLog = (log: string): string =>
    log.replaceAll(/[^\n]+/g, (line) =>
      JSON.stringify(filter(line.startsWith('{') ? (parseJson(line) ?? line) : line)),
    );
  for (const [name, value] of Object.entries(report)) if (value) add(`${name}.json`, json(filter(value)));
  for (const [{ name }, { settings, metrics, log, ...rest }] of machines) {
    const shown = settings.map((one) => ({ ...one, value: shownSetting(one.key, one.value) }));
    add(`machines/${name}/view.json`, json(filter(rest)));
    add(`machines/${name}/settings.json`, json(shown));
    add(`machines/${name}/metrics.txt`, metrics);
    add(`machines/${name}/peer.log`, filterLog(log));
  }
  if (![...machines.keys()].some(({ id }) => id === views.cluster?.self))
    add('peer.log', filterLog(await logTail(dataDir)));
  tar.finalize();
  const archive = gzipSync(await buffer(tar));
  try {
    writeFileSync(file, archive, { flag: 'wx', mode: 0o600 });
  } catch (cause) {
    const { syscall, message } = cause as NodeJS.ErrnoException;
    // A file that could not be opened is not ours.
    if (syscall !== 'open') rmSync(file, { force: true });
    throw new TaskOrgError('refused', `cannot write ${file}: ${message}`, { cause, hint: 'name another file' });
  }
  for (const { name, reason } of missing) note(`Missing ${name}: ${reason}`);
  note(`Wrote ${file}. It has names and addresses, so read it before you publish it.`);
}
