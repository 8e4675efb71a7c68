import { ownerOf } from '#core/state/apply-data.ts';
import { backupOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import type { TaskRecord } from '#model/records.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { replaceData } from '#services/api/replace-data.ts';
import { checkKeptData, revertedSpec, rollBackTask } from './core/commands.ts';
import { historyOf, previousRevision, revisionOf, specOf } from './core/history.ts';
import { type Revision, sameReplicas } from './model.ts';
import type { RollbackView } from './schemas.ts';
import { holdsVolume, isReproducible, ownDataVolumes, ownMounts } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { referencesOf, type SecretKind } from '#model/task-secrets.ts';
import type { ClusterState } from '#core/state/types.ts';

export type HasSecret = (state: ClusterState, kind: SecretKind, name: string) => boolean;

/** Whether `old` would find an outdated or empty copy of a volume, because another task of its stack holds that now. */
function haveVolumesMoved(state: ClusterState, now: TaskSpec, old: TaskSpec): boolean {
  const { stack } = now;
  if (stack === undefined) return false;
  const holders = [...state.tasks.values()]
    .map(({ spec }) => spec)
    .filter((spec) => spec.stack === stack && spec.backup);
  return ownMounts(old)
    .filter((volume) => !isReproducible(volume))
    .some(({ name }) => {
      const names = holders.filter((spec) => holdsVolume(spec, name)).map((spec) => spec.name);
      return name.startsWith(stack.slice(0, 54)) && names.length > 0 && !names.includes(old.group ?? old.name);
    });
}

/** A host path of `old` that its stack has imported into a volume since, so that the machine's files are outdated. */
function importedSince(state: ClusterState, old: TaskSpec): string | undefined {
  const volumes = [...state.tasks.values()].flatMap(({ spec }) => (spec.stack === old.stack ? spec.volumes : []));
  const paths = volumes.flatMap(({ importedFrom }) => importedFrom ?? []);
  return paths.find((path) => old.binds?.some(({ source }) => isWithin(source, path)));
}

/** A volume that its group's owner got after the revision's backup was taken, and that a restore would therefore empty. */
function laterVolume(state: ClusterState, task: TaskRecord, { backups }: Revision): string | undefined {
  for (const { set, root } of backups) {
    const owner = ownerOf(state, set)?.task;
    if (owner === undefined || owner.id === task.id) continue;
    const at = backupOf(state.dataSets.get(set), root)?.at ?? 0;
    const history = historyOf(state, owner);
    const then = history.findLast((one) => one.at <= at) ?? history[0];
    const had = (then && specOf(state, owner, then.revision))?.volumes ?? [];
    const added = ownDataVolumes(owner.spec).find(({ name }) => !had.some((one) => one.name === name));
    if (added !== undefined) return added.name;
  }
  return undefined;
}

/** Returns a task to an earlier revision. With data, everything that writes to it is stopped first, and started again. */
export async function rollBack(
  ctx: ApiContext,
  task: TaskRecord,
  { to, withData = false }: { readonly to?: number; readonly withData?: boolean },
  hasSecret: HasSecret,
): Promise<RollbackView> {
  const state = ctx.driver.peer.state();
  const { name } = task.spec;
  const hint = `task-org history ${name}`;
  const target =
    to === undefined ? previousRevision(state, task) : historyOf(state, task).find((one) => one.revision === to);
  const spec = target && specOf(state, task, target.revision);
  if (target === undefined || spec === undefined)
    throw new TaskOrgError(
      'not_found',
      `task ${name} has no ${to === undefined ? 'earlier revision' : `revision ${to}`}`,
      { hint },
    );
  ctx.permit?.([spec]);
  if (!withData && sameReplicas(task.spec, revertedSpec(task.spec, spec)))
    return { revision: target.revision, changed: false };
  if (haveVolumesMoved(state, task.spec, spec))
    throw new TaskOrgError('refused', `the volumes of ${name} have changed tasks since revision ${target.revision}`, {
      hint: 'change the Compose file back and run task-org compose up, which moves the data too',
    });
  const imported = importedSince(state, spec);
  if (imported !== undefined)
    throw new TaskOrgError('refused', `revision ${target.revision} of ${name} binds ${imported}, which is outdated`, {
      hint: 'it was imported into a volume since; change the Compose file back and run task-org compose up',
    });
  for (const { kind, source } of referencesOf(spec))
    if (!hasSecret(state, kind, source))
      throw new TaskOrgError('refused', `revision ${target.revision} of ${name} uses the removed ${kind} ${source}`, {
        hint: `create it again first: task-org ${kind} create ${source} FILE`,
      });
  const obstacle = withData ? checkKeptData(state, target) : undefined;
  if (obstacle !== undefined) throw new TaskOrgError('refused', `task ${name}: ${obstacle.reason}`, { hint });
  const added = withData ? laterVolume(state, task, target) : undefined;
  if (added !== undefined)
    throw new TaskOrgError(
      'refused',
      `the group of ${name} got the volume ${added} after revision ${target.revision}, so --with-data would empty it`,
      { hint: `stop ${name}, restore its group with task-org restore, and roll back without --with-data` },
    );
  const writers = [...new Set([task, ...target.backups.flatMap(({ set }) => ownerOf(state, set)?.task ?? [])])];
  const held = withData ? task.rollout?.held : undefined;
  const untouched = held?.find(({ specVersion }) => specVersion === target.specVersion)?.slots;
  const what = `rollback of ${name}`;
  const body = { taskId: task.id, revision: revisionOf(task), to: target.revision, withData };
  const command = () => rollBackTask.create(metaOf(ctx), { ...body, ...(untouched && { untouched: [...untouched] }) });
  if (!withData) {
    await commitAndApply(ctx, what, command());
    return { revision: target.revision, changed: true };
  }
  const sets = target.backups.map(({ set }) => set);
  const replaced = await replaceData(ctx, {
    what,
    kind: 'rollout',
    stop: [writers],
    sets,
    targets: target.backups,
    readsData: false,
    stage: () => [command()],
  });
  return { revision: target.revision, changed: true, ...replaced };
}
