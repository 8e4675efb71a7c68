import { type BackupRecord, type DataSetId, overdueAfterMs } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { HOST_PATH_BACKUPS_VERSION } from '#model/host-path-backups.ts';
import type { MonoMs, WallMs } from '#model/ids.ts';
import type { LastBackup } from '#ports/task-backups.ts';
import { startRounds } from '#services/rounds.ts';
import type { BackupContext } from '../context.ts';
import { backUpSource, type Memory } from './back-up-source.ts';
import { type Machine, type Source, type Survey, surveySources, writersOn } from './sources.ts';

// Decides when each host path of this machine is backed up.

const ROUND_MS = 5000;
/** Paths are examined again after this long, or when the tasks that write them change. */
const SURVEY_MS = 30_000;
/** So that the first backup of a library leaves a turn for the other paths. */
const BACKUPS_AT_ONCE = 3;
/** The next backup waits this many times as long as the scan took, and as the writers were paused. */
const REST_PER_SCAN = 100;
const REST_PER_PAUSE = 300;
const MAX_REST_MS = 6 * 3_600_000;
/** After a failure the wait doubles, within these limits. */
const RETRY_MS = { min: 5000, max: 30 * 60_000 } as const;
/** After failures for this long, a holder that is away is replaced. */
const HOLDER_WAIT_MS = 3_600_000;

interface Job {
  readonly memory: Memory;
  /** Everything written before this time is in the newest backup. */
  savedAt: WallMs | null;
  error: string;
  failingSince: number | undefined;
  dueAt: number;
  overdueAt: number;
  running: { readonly since: MonoMs; readonly done: Promise<BackupRecord> } | undefined;
}

export interface HostPathBackups {
  /** `isFinal` marks a path that holds nothing to back up. */
  statuses(): Map<DataSetId, LastBackup>;
  /** Resolves with the newest backup once it has all writes so far. */
  backUpNow(set: DataSetId): Promise<BackupRecord>;
  stop(): Promise<void>;
}

const NOTHING: Survey = { sources: [], errors: new Map(), withoutData: new Set() };

export function startHostPathBackups(ctx: BackupContext, machine: () => Promise<Machine>): HostPathBackups {
  const { peer, clock, log } = ctx;
  const jobs = new Map<DataSetId, Job>();
  let survey = NOTHING;
  let surveyed = { inputs: '', at: Number.NEGATIVE_INFINITY };
  const rounds = startRounds({ clock, pauseMs: ROUND_MS }, round, (error) =>
    log.warn({ error: String(error) }, 'host paths could not be examined for their backups'),
  );
  const runs = () => [...jobs.values()].flatMap(({ running }) => running ?? []);
  ctx.blobs.register({
    inUse: () => jobs.size > 0,
    writingSince: () => runs().sort((a, b) => a.since - b.since)[0]?.since,
  });

  async function refreshSurvey(): Promise<void> {
    const state = peer.state();
    survey = clusterSupports(state, HOST_PATH_BACKUPS_VERSION) ? await surveySources(state, await machine()) : NOTHING;
    for (const [set, job] of jobs)
      if (job.running === undefined && !survey.sources.some((one) => one.set === set)) jobs.delete(set);
  }

  async function round(): Promise<void> {
    const all = [...writersOn(peer.state(), peer.self)];
    if (all.length === 0 && survey === NOTHING) return;
    // A new path is often empty at first.
    const { empty, missing } = peer.facts().get(peer.self)?.resources.hostAccess ?? {};
    const users = all.map(([path, tasks]) => [path, tasks.map(({ id, spec }) => [id, spec.backup, spec.noBackup])]);
    const inputs = JSON.stringify([users, empty, missing]);
    const isDue = (source: Source): boolean => !jobOf(source).running && jobOf(source).dueAt <= clock.mono();
    const isFresh = inputs === surveyed.inputs && clock.mono() - surveyed.at < SURVEY_MS;
    if (isFresh && !survey.sources.some(isDue)) return;
    surveyed = { inputs, at: clock.mono() };
    await refreshSurvey();
    if (all.length === 0) survey = NOTHING;
    void startDue(survey.sources.filter(isDue));
  }

  /** Longest waiting first. What finds no turn is due again in the next round. */
  async function startDue(due: readonly Source[]): Promise<void> {
    const queue = due.toSorted((a, b) => jobOf(a).dueAt - jobOf(b).dueAt);
    const work = async (): Promise<void> => {
      for (let source = queue.shift(); source !== undefined && !rounds.signal.aborted; source = queue.shift()) {
        const isCurrent = survey.sources.includes(source) && !jobOf(source).running;
        if (isCurrent) await start(source).catch(() => {}); // The job has the error.
      }
    };
    await Promise.all(Array.from({ length: Math.max(0, BACKUPS_AT_ONCE - runs().length) }, work));
  }

  function jobOf({ set, record }: Source): Job {
    return jobs.getOrInsertComputed(set, () => ({
      memory: {},
      savedAt: null,
      error: '',
      failingSince: undefined,
      dueAt: clock.mono(),
      overdueAt: clock.mono() + overdueAfterMs(record.policy.everyMs),
      running: undefined,
    }));
  }

  function start(source: Source): Promise<BackupRecord> {
    const job = jobOf(source);
    const done = run(source, job).finally(() => {
      job.running = undefined;
    });
    job.running = { since: clock.mono(), done };
    return done;
  }

  async function run(source: Source, job: Job): Promise<BackupRecord> {
    const at = clock.wall();
    const begunAt = clock.mono();
    const failingMs = begunAt - (job.failingSince ?? begunAt);
    try {
      const options = { memory: job.memory, mayReplaceHolders: failingMs >= HOLDER_WAIT_MS };
      const { backup, scanMs, pauseMs } = await backUpSource(ctx, source, options, rounds.signal);
      const costMs = Math.min(MAX_REST_MS, REST_PER_SCAN * scanMs + REST_PER_PAUSE * pauseMs);
      const restMs = Math.max(source.record.policy.everyMs, costMs);
      job.savedAt = at;
      job.error = '';
      job.failingSince = undefined;
      job.dueAt = clock.mono() + restMs;
      job.overdueAt = clock.mono() + overdueAfterMs(restMs);
      return backup;
    } catch (error) {
      const { message } = toTaskOrgError(error);
      if (message !== job.error && !rounds.signal.aborted)
        log.warn({ path: source.record.path, error: message }, 'a host path was not backed up');
      job.error = message;
      job.failingSince ??= begunAt;
      job.dueAt = clock.mono() + Math.min(RETRY_MS.max, Math.max(RETRY_MS.min, clock.mono() - job.failingSince));
      throw error;
    }
  }

  return {
    statuses: () => {
      const statuses = new Map<DataSetId, LastBackup>();
      for (const set of survey.withoutData) statuses.set(set, { at: null, error: '', isFinal: true });
      for (const [set, error] of survey.errors) statuses.set(set, { at: null, error });
      for (const [set, { savedAt, error, overdueAt }] of jobs)
        if (!statuses.has(set)) statuses.set(set, { at: savedAt, error, isOverdue: clock.mono() > overdueAt });
      return statuses;
    },
    backUpNow: async (set) => {
      // A backup that has begun already may lack the latest writes.
      await jobs.get(set)?.running?.done.catch(() => {});
      await refreshSurvey();
      const source = survey.sources.find((one) => one.set === set);
      if (source !== undefined) return await (jobOf(source).running?.done ?? start(source));
      throw new TaskOrgError('refused', survey.errors.get(set) ?? 'no task with backups writes to that path', {
        hint: `task-org backup ls ${set}`,
      });
    },
    stop: async () => {
      await rounds.stop();
      await Promise.allSettled(runs().map(({ done }) => done));
    },
  };
}
