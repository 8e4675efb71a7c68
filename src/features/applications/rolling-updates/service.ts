import { setTimeout as delay } from 'node:timers/promises';
import { newestBackup } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { taskId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { PreStartHook } from '#ports/replica-hooks.ts';
import { expectOk } from '#services/api/context.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { reportBackup, reportImage } from './core/commands.ts';
import { dataSetAt, revisionOf } from './core/history.ts';
import { MAX_MESSAGE, rollouts } from './model.ts';
import type { HasSecret } from './rollback.ts';
import { rolloutRoutes } from './routes.ts';
import type { TaskBackups } from '#ports/task-backups.ts';
import { otherVersionWarnings } from './core/restored-version.ts';

const FETCH_TIMEOUT_MS = 3_600_000;
const FETCH_ATTEMPTS = 3;
const RETRY_MS = 1_000;
const REPORT_TIMEOUT_MS = 5_000;

/** A machine's part of a rollout: it fetches the new image ahead, and names the last backup of the old version. */
export function createRollingUpdateService(
  ctx: FeatureContext,
  images: FeatureService,
  hasSecret: HasSecret,
): FeatureService {
  const { peer } = ctx.driver;
  const fetches = new Map<string, AbortController>();
  let backups: TaskBackups | undefined;
  let unsubscribe: (() => void) | undefined;

  function syncFetches(): void {
    const unwanted = new Set(fetches.keys());
    for (const [id, { fetched }] of rollouts.all(peer.state())) {
      if (fetched === undefined || fetched.some(({ node }) => node === peer.self)) continue;
      const task = peer.state().tasks.get(taskId(id));
      const slot = task?.slots.find(({ state }) => state.kind === 'assigned' && state.node === peer.self);
      if (task === undefined || slot === undefined) continue;
      const key = `${id}.${revisionOf(task)}`;
      if (unwanted.delete(key)) continue;
      const abort = new AbortController();
      fetches.set(key, abort);
      fetchAndReport(ctx, images, task, slot, abort.signal).catch((error: unknown) => {
        if (!abort.signal.aborted) ctx.log.error({ task: id, error: String(error) }, 'image fetch was not reported');
      });
    }
    for (const key of unwanted) {
      fetches.get(key)?.abort();
      fetches.delete(key);
    }
  }

  return {
    views: { dataWarnings: (set) => otherVersionWarnings(peer.state(), set) },
    routes: (app, api) => rolloutRoutes(app, api, hasSecret),
    preStart: keepLastBackup(ctx, () => backups),
    start: (api) => {
      backups = api.data;
      unsubscribe = ctx.notices.subscribe(({ type }) => {
        if (type === 'records-changed') syncFetches();
      });
      syncFetches();
    },
    stop: () => {
      unsubscribe?.();
      for (const abort of fetches.values()) abort.abort();
    },
  };
}

/** Repeats the report until `signal` says that it is in the records, or no longer wanted. */
async function fetchAndReport(
  { driver, clock, runtime: runtimeOf }: FeatureContext,
  images: FeatureService,
  task: TaskRecord,
  { slot, generation }: SlotRecord,
  signal: AbortSignal,
): Promise<void> {
  const replica = {
    taskId: task.id,
    slot,
    generation,
    specVersion: task.specVersion,
    spec: task.spec,
    exclusive: false,
  };
  const limited = AbortSignal.any([signal, AbortSignal.timeout(FETCH_TIMEOUT_MS)]);
  const runtime = runtimeOf('docker');
  let error = 'the machine has no docker runtime';
  for (let attempt = 0; runtime !== undefined && attempt < FETCH_ATTEMPTS && error !== ''; attempt++) {
    await delay(attempt * RETRY_MS, undefined, { signal });
    try {
      await images.preStart?.(replica, { runtime, signal: limited, onProgress: () => {} });
      error = '';
    } catch (cause) {
      error = `cannot get image ${task.spec.image}: ${toTaskOrgError(cause).message}`.slice(0, MAX_MESSAGE);
    }
  }
  while (!signal.aborted) {
    const meta = { by: driver.peer.self, at: clock.wall() };
    await driver.propose(reportImage.create(meta, { taskId: task.id, revision: revisionOf(task), error }));
    await delay(RETRY_MS, undefined, { signal });
  }
}

/** Between the old replica's stop and the new one's first start, the newest backup is the old version's final state. */
function keepLastBackup({ driver, clock, log }: FeatureContext, backups: () => TaskBackups | undefined): PreStartHook {
  const { peer } = driver;
  /** Replicas that started without their report: later backups hold what the new version wrote. */
  const missed = new Set<string>();
  return async (replica, { signal }) => {
    const { taskId: id, slot } = replica;
    if (rollouts.all(peer.state()).size === 0) missed.clear();
    const task = peer.state().tasks.get(id);
    const set = dataSetAt(replica.spec, slot);
    const key = `${id}.${slot}.${replica.specVersion}`;
    const rollout = rollouts.get(peer.state(), id);
    if (!rollout?.unsaved.some((one) => one.slot === slot)) return replica;
    if (set === undefined || task?.specVersion !== replica.specVersion || missed.has(key)) return replica;
    // A member of a group takes no backup as it stops.
    if (replica.spec.group !== undefined)
      await backups()
        ?.backUpNow(set, peer.self, signal)
        .catch((error: unknown) =>
          log.warn({ set, error: String(error) }, 'no fresh backup before an update; the newest is kept'),
        );
    const limited = AbortSignal.any([signal, AbortSignal.timeout(REPORT_TIMEOUT_MS)]);
    const what = 'keeping the backup from before the update';
    try {
      expectOk(await unlessAborted(driver.readCurrent(), limited), what);
      const root = newestBackup(peer.state().dataSets.get(set))?.root ?? null;
      const report = reportBackup.create(
        { by: peer.self, at: clock.wall() },
        { taskId: id, revision: revisionOf(task), slot, root },
      );
      expectOk(await unlessAborted(driver.propose(report), limited), what);
    } catch (error) {
      // A task that prefers availability starts without a master; the backup pinned with its batch stays.
      if (replica.exclusive) throw error;
      missed.add(key);
    }
    return replica;
  };
}
