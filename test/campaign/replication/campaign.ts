import { cpSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { overlapsOf } from '../overlap.ts';
import { interruptible } from '../power-cuts/campaign.ts';
import { Cluster, type ClusterOptions } from './cluster.ts';
import { playFault } from './faults.ts';
import { inspectImages, Leftovers } from './inspection.ts';
import { longestStallMs, lostWrites } from './oracle.ts';
import { type ReplicationReport, type RoundResult, replicationPassed, seconds } from './report.ts';
import { type Round, type ScheduleOptions, scheduleOf } from './schedule.ts';

export interface ReplicationOptions extends ClusterOptions, ScheduleOptions {
  /** False: plain volumes, on which the campaign must fail. */
  readonly isReplicated: boolean;
  readonly keep: boolean;
  readonly log: (message: string) => void;
}

const WRITES_BEFORE_FAULT = 20;
const ROUNDS_PER_INSPECTION = 15;

const messageOf = (error: unknown): string => (error instanceof Error ? error.message : String(error));

/** Runs the campaign on hosts of its own. Throws only when the hosts or the cluster cannot be made. */
export function runReplication(options: ReplicationOptions): Promise<ReplicationReport> {
  return interruptible(async (signal) => {
    const cluster = new Cluster(options, signal);
    const leftovers = new Leftovers(cluster.site.lab, join(options.dir, options.prefix));
    const close = async (): Promise<string[]> => {
      cluster.site.fleet.close();
      if (options.keep) return [];
      leftovers.note();
      const errors = await cluster.site.down().then(
        () => [],
        (error) => [messageOf(error)],
      );
      cluster.ticks.remove();
      return [...errors, ...(await leftovers.find())];
    };
    try {
      await cluster.up();
      const report = await playRounds(cluster, leftovers, options);
      if (!replicationPassed(report)) await saveEvidence(cluster, report, options);
      return { ...report, leftovers: await close() };
    } catch (error) {
      await close();
      throw error;
    }
  });
}

async function playRounds(
  cluster: Cluster,
  leftovers: Leftovers,
  options: ReplicationOptions,
): Promise<ReplicationReport> {
  const startedAt = Date.now();
  const log = (message: string): void => options.log(`${Math.round((Date.now() - startedAt) / 1000)} s  ${message}`);
  const schedule = scheduleOf(options);
  const rounds: RoundResult[] = [];
  let imagesChecked = 0;
  let failure: string | undefined;
  let step = 'start';
  try {
    await cluster.startTasks(options.isReplicated ? 'sync' : 'none');
    for (const round of schedule) {
      step = `round ${rounds.length + 1} of ${schedule.length} (${round.kind}, ${round.task})`;
      leftovers.note();
      const { summary, ...result } = await playRound(cluster, round);
      rounds.push(result);
      log(`${step}: ${summary}`);
      if (overlapsOf(cluster.ticks.lives(), []).length > 0) throw new Error('a task ran twice');
      if (cluster.ioErrors().length > 0) throw new Error('an application got an I/O error');
      if (rounds.length % ROUNDS_PER_INSPECTION !== 0 && rounds.length < schedule.length) continue;
      step = `inspection after round ${rounds.length}`;
      imagesChecked += await inspectImages(cluster);
      log(`${step}: the images are clean and equal`);
    }
  } catch (error) {
    failure = `${step} at ${new Date().toISOString()}: ${messageOf(error)}`;
  }
  await Promise.all([...cluster.writers.values()].map((writer) => writer.stop()));
  const tasks = [...cluster.writers].map(([task, { acknowledged, history, checks, problems }]) => {
    return { task, acknowledged, lost: lostWrites(history), checks, problems };
  });
  const lives = cluster.ticks.lives({ everything: true });
  return {
    seed: options.seed,
    elapsedMs: Date.now() - startedAt,
    rounds,
    tasks,
    instances: lives.length,
    overlaps: overlapsOf(lives, []),
    ioErrors: cluster.ioErrors(),
    imagesChecked,
    leftovers: [],
    failure,
  };
}

async function playRound(cluster: Cluster, round: Round): Promise<RoundResult & { readonly summary: string }> {
  const { site, tasks } = cluster;
  await cluster.untilWritten(round.task, WRITES_BEFORE_FAULT);
  const before = await Promise.all(tasks.map((task) => cluster.roles(task)));
  const roles = await cluster.roles(round.task);
  const [earlierCuts, startedAt] = [site.cuts.length, Date.now()];
  const note = await playFault(cluster, round, roles);
  await cluster.settle();
  const endedAt = Date.now();
  const stallMs = Math.max(...tasks.map((task) => longestStallMs(cluster.writer(task).history, startedAt, endedAt)));
  const moved = tasks.filter((task, index) => cluster.writer(task).host !== before[index]?.primary).length;
  const summary = [
    `primary ${roles.primary}, replica ${roles.replica}`,
    ...site.cuts.slice(earlierCuts).map(({ hosts }) => `cut ${hosts}`),
    ...(note === undefined ? [] : [note]),
    `${moved} moved, longest stall ${seconds(stallMs)}`,
  ].join('; ');
  return { ...round, elapsedMs: endedAt - startedAt, stallMs, moved, summary };
}

async function saveEvidence(cluster: Cluster, report: ReplicationReport, options: ReplicationOptions): Promise<void> {
  const dir = await cluster.site.saveEvidence(options.dir, report.seed);
  const clientErrors = Object.fromEntries([...cluster.writers].map(([task, { errors }]) => [task, errors]));
  writeFileSync(
    join(dir, 'report.json'),
    JSON.stringify({ ...report, cuts: cluster.site.cuts, clientErrors }, null, 1),
  );
  for (const [task, writer] of cluster.writers) writer.saveHistory(join(dir, `writes-${task}.jsonl`));
  cpSync(cluster.ticks.root, join(dir, 'containers'), { recursive: true });
  options.log(`logs and writes are kept in ${dir}`);
}
