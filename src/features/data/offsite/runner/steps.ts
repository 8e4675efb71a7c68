import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import {
  clusterOf,
  describeDamage,
  type Exported,
  type ExportView,
  heldSnapshots,
  parseRecoveryKey,
  type Repository,
  writeExport,
} from '#features/data/export/client.ts';
import { shortLines } from '#model/short-list.ts';
import { retainedSnapshots } from '../core/retention.ts';
import { type Check, type Findings, OFFSITE_LIMITS, type Snapshot } from '../model.ts';
import { type Agent, clip, type RunJob } from './protocol.ts';

export interface Work {
  readonly job: RunJob;
  readonly agent: Agent;
  readonly client: ApiClient;
  readonly repository: Repository;
}

type Listed = Awaited<ReturnType<Repository['snapshots']>>['sound'][number];

const idOf = ({ about }: Listed): string => new Date(about.at).toISOString();

function bounded(problems: readonly string[], whereElse = ''): string[] {
  const shown = problems.length > OFFSITE_LIMITS.problems ? OFFSITE_LIMITS.problems - 1 : problems.length;
  const clipped = problems.map((text) => clip(text));
  return shortLines(clipped, shown, whereElse);
}

function recordOf({ at, dataAt, tasks, sizeBytes, copiedBytes, gaps, problems }: Exported): Snapshot {
  return {
    at,
    dataAt,
    tasks,
    sizeBytes,
    sentBytes: copiedBytes,
    gaps: gaps.slice(0, OFFSITE_LIMITS.gaps).map((gap) => ({ ...gap, reason: clip(gap.reason, 120) })),
    ...(gaps.length > OFFSITE_LIMITS.gaps && { moreGaps: true }),
    problems: bounded(problems),
  };
}

/** Keys of the exported records that an owner creates while setting up a cluster, before its restore. The target itself is one. */
const SET_UP = /^(offsite-former|webhook|own-grant)\//;

/** An empty cluster has nothing to save, and its snapshot would be newer than the one that its owner wants to restore. */
async function refuseIfEmpty(work: Work, newest: Listed | undefined): Promise<void> {
  const { job, repository } = work;
  if (!newest || clusterOf(newest, await repository.header(), parseRecoveryKey(job.recoveryKey)) === job.clusterId)
    return;
  const { tasks, keptData = [], records = [] } = await work.client.get<ExportView>('/v1/export');
  if (tasks.length > 0 || keptData.length > 0) return;
  // A secret or a domain setting does not make up for the other cluster's tasks or data.
  const hadMore = newest.about.tasks > 0 || newest.about.sizeBytes > 0;
  if (hadMore || records.every(({ key }) => SET_UP.test(key)))
    throw new TaskOrgError('refused', "this cluster is empty, and the newest snapshot is another cluster's", {
      hint: 'restore it first: task-org cluster restore --from TARGET',
    });
}

type BackedUp = Pick<Exported, 'isUnfinished'> & { readonly snapshot: Snapshot };

async function backUp(work: Work): Promise<BackedUp> {
  const { job, agent, client, repository } = work;
  const { sound, broken } = await repository.snapshots(1);
  await refuseIfEmpty(work, sound[0]);
  const hasLostHistory = broken.length === 0 && (sound[0]?.about.at ?? 0) < (job.newestAt ?? 0);
  const exported = await writeExport(client, repository, {
    key: parseRecoveryKey(job.recoveryKey),
    images: job.settings.images,
    dataDir: job.dataDir,
    progress: {
      step: (step) => agent.advance({ step: clip(step) }),
      moved: (bytes, totalBytes) => agent.advance({ bytes, totalBytes: Math.round(totalBytes) }),
    },
    onRoots: async (all) => {
      const size = OFFSITE_LIMITS.rootsPerCommand;
      for (let part = 0; part * size < all.length; part++)
        await agent.call({
          type: 'pin',
          part,
          roots: all.slice(part * size, (part + 1) * size).map(({ root }) => root),
        });
    },
    beforeCommit: () => agent.call({ type: 'confirm' }),
  });
  const snapshot = { ...recordOf(exported), ...(hasLostHistory && { hasLostHistory }) };
  await agent.call({ type: 'snapshot', snapshot });
  return { snapshot, isUnfinished: exported.isUnfinished };
}

/** A full target would otherwise never be pruned, however few snapshots it is told to keep. */
async function backUpMakingSpace(work: Work): Promise<BackedUp> {
  const { job, repository } = work;
  for (let isPruned = false; ; isPruned = true)
    try {
      return await backUp(work);
    } catch (error) {
      if (!hasCode(error, 'disk_full')) throw error;
      // The error to report is that it is full, whether or not pruning works.
      const removed = isPruned || !job.mayDelete ? undefined : await prune(work, job.completeAt).catch(() => undefined);
      if (removed?.snapshots) continue;
      const fewer = job.mayDelete
        ? 'keep fewer snapshots: task-org offsite update NAME --keep COUNT'
        : 'run task-org offsite prune';
      throw new TaskOrgError('disk_full', toTaskOrgError(error).message, {
        hint: `free some space at ${repository.label}, or ${fewer}`,
      });
    }
}

/** The object names of the snapshots that the user has named by time or by object name. */
async function namesToRemove({ repository }: Work, ids: readonly string[]): Promise<string[]> {
  const { sound, broken } = await repository.snapshots();
  return ids.map((id) => {
    const found = sound.find((one) => idOf(one) === id) ?? [...sound, ...broken].find(({ name }) => name === id);
    if (found === undefined)
      throw new TaskOrgError('not_found', `there is no snapshot ${id}`, { hint: 'task-org offsite snapshots' });
    if (found === sound[0])
      throw new TaskOrgError('refused', `${id} is the newest snapshot`, {
        hint: 'take another first: task-org offsite now',
      });
    return found.name;
  });
}

async function prune(work: Work, completeAt: number | undefined): Promise<Findings['removed']> {
  const { job, agent, repository } = work;
  agent.advance({ step: 'pruning' });
  const named = job.remove && (await namesToRemove(work, job.remove));
  // Read now, because this run's own backup may have shown a mass rewrite.
  const { goodAt } = await work.client.get<ExportView>('/v1/export');
  const { removedSnapshots, freedBytes, stopped } = await repository.prune({
    clusterId: job.clusterId,
    key: parseRecoveryKey(job.recoveryKey),
    ...(named && { forget: named }),
    keep: (snapshots) => {
      if (named) return snapshots;
      const dated = snapshots.map((snapshot) => ({ snapshot, at: snapshot.about.at }));
      const kept = retainedSnapshots(dated, job.settings.keep, completeAt).map(({ snapshot }) => snapshot);
      return [...kept, ...heldSnapshots(snapshots, goodAt)];
    },
  });
  if (stopped === undefined) return { snapshots: removedSnapshots, freedBytes };
  throw new TaskOrgError('refused', `pruning stopped: ${stopped.message}`, {
    hint:
      stopped.reason === 'cannot_delete'
        ? 'give credentials that may delete, or update the target with --append-only'
        : 'if the snapshot is damaged, remove it: task-org offsite forget',
  });
}

async function check(
  { job, agent, repository }: Work,
  sampleBytes: number,
  newestAt: number | undefined,
): Promise<Check> {
  agent.advance({ step: 'reading back', bytes: 0 });
  const { sound, broken, lacking, damage, readBytes } = await repository.verify({
    sampleBytes,
    key: parseRecoveryKey(job.recoveryKey),
    onRead: (bytes) => agent.advance({ bytes }),
  });
  // This release cannot judge a snapshot of a later one.
  const later = broken.find(({ error }) => error.code === 'wrong_version');
  if (later !== undefined) throw later.error;
  const incomplete = sound.filter(({ name }) => lacking.has(name)).map((one) => `snapshot ${idOf(one)} is damaged`);
  const objects = damage.map(describeDamage).map(({ path, message }) => `${path}: ${message}`);
  const newest = sound.find(({ about }) => about.at === newestAt);
  // Without this, a target whose snapshots were all deleted would pass.
  const missing = newestAt === undefined || newest ? [] : [`snapshot ${new Date(newestAt).toISOString()} is missing`];
  const problems = bounded(
    [...missing, ...broken.map(({ error }) => error.message), ...objects, ...incomplete],
    '; task-org verify --from TARGET names them all',
  );
  const isNewestIntact = problems.length > 0 && newest !== undefined && !lacking.has(newest.name);
  return { at: Date.now(), readBytes, problems, ...(isNewestIntact && { isNewestIntact }) };
}

export async function runSteps(work: Work): Promise<Findings> {
  const { job } = work;
  if (job.kind === 'verify') return { check: await check(work, job.sampleBytes ?? Infinity, job.newestAt) };
  const { snapshot, isUnfinished } = job.kind === 'backup' ? await backUpMakingSpace(work) : ({} as Partial<BackedUp>);
  const completeAt = snapshot?.problems.length === 0 ? snapshot.at : job.completeAt;
  const removed = job.mayDelete && !isUnfinished ? await prune(work, completeAt) : undefined;
  // Known damage is read again even without a sample, which shows whether this run has cured it.
  const checked = job.isDamaged ? await check(work, 0, snapshot?.at ?? job.newestAt) : undefined;
  return { ...(removed && { removed }), ...(checked && { check: checked }) };
}
