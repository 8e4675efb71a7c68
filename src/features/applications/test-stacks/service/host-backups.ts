import { completedAt, type DataSetId, newestBackup } from '#model/backups.ts';
import { isWithin } from '#model/host-access.ts';
import { writtenDataBinds } from '#model/host-path-backups.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { viewHostPaths } from '#services/api/views-host-paths.ts';
import type { DataChoice } from '../model.ts';
import type { Chosen, ChosenData } from './choose-data.ts';
import type { TestStackContext } from './context.ts';

// Finds the backups of the host paths that the services of a check write.

export interface HostBackup {
  readonly spec: TaskSpec;
  /** On the machine. */
  readonly path: string;
  /** In the container. */
  readonly target: string;
  readonly set: DataSetId;
  readonly isOff: boolean;
  /** Undefined if the path is in no backup. */
  readonly chosen: Chosen | undefined;
}

/** The last backup up to that time, or else the newest. */
export function backupInCluster(
  { api, blobs }: TestStackContext,
  set: DataSetId,
  atMs: number | undefined,
): Chosen | undefined {
  const known = api.driver.peer.state().dataSets.get(set);
  const backup = atMs === undefined ? newestBackup(known) : known?.backups.findLast((one) => completedAt(one) <= atMs);
  if (backup === undefined) return undefined;
  const { root, sizeBytes, holders } = backup;
  return {
    snapshot: { set, root, at: completedAt(backup), sizeBytes, holders: [...holders] },
    source: blobs.paths.of(backup),
  };
}

async function atTargets(
  { offsite }: TestStackContext,
  set: DataSetId,
  targets: readonly string[],
  atMs: number | undefined,
  signal: AbortSignal,
): Promise<Chosen | undefined> {
  for (const target of targets)
    for (const { at, root, dataKeys } of await offsite.snapshots(target, set, signal))
      if (at === atMs)
        return {
          snapshot: { set, root, at, sizeBytes: 0, holders: [], target },
          source: { root, dataKeys, fetch: (ids, until) => offsite.chunks(target, ids, until) },
        };
  return undefined;
}

/** Only a task that exists tells on which machine its paths are. */
export async function hostBackupsOf(
  ctx: TestStackContext,
  specs: readonly TaskSpec[],
  { offsite, atMs }: Pick<DataChoice, 'offsite'> & Pick<ChosenData, 'atMs'>,
  signal: AbortSignal,
): Promise<HostBackup[]> {
  const { peer } = ctx.api.driver;
  if (specs.every((spec) => writtenDataBinds(spec).length === 0)) return [];
  const looks = await ctx.api.data.looks();
  const found: HostBackup[] = [];
  for (const spec of specs) {
    const task = taskNamed(peer.state(), spec.name);
    const binds = writtenDataBinds(spec).toSorted((a, b) => b.source.length - a.source.length);
    for (const view of task === undefined ? [] : viewHostPaths(peer, looks, task, task.slots.slice(0, 1))) {
      const { path, isOff = false } = view;
      const set = view.set as DataSetId;
      const bind = binds.find(({ source }) => isWithin(path, source));
      if (bind === undefined) continue;
      const targets = typeof offsite === 'string' ? [offsite] : ctx.offsite.targets();
      const chosen = offsite ? await atTargets(ctx, set, targets, atMs, signal) : backupInCluster(ctx, set, atMs);
      const target = bind.target + path.slice(bind.source.length);
      found.push({ spec, path, target, set, isOff, chosen: isOff ? undefined : chosen });
    }
  }
  return found;
}

/** The backups that take the place of their paths in the test stack, each once. That of an outer path lacks the inner ones, so neither is used. */
export function usableBackups(all: readonly HostBackup[]): (HostBackup & { readonly chosen: Chosen })[] {
  const overlaps = (a: HostBackup, b: HostBackup): boolean =>
    a.set !== b.set && (isWithin(a.path, b.path) || isWithin(b.path, a.path));
  const usable = all.flatMap(({ chosen, ...one }) => (chosen === undefined ? [] : { ...one, chosen }));
  return [...new Map(usable.map((one) => [one.set, one])).values()].filter(
    (one) => !all.some((other) => overlaps(one, other)),
  );
}
