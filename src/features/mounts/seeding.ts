import { mkdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { Type } from 'typebox';
import { Compile } from 'typebox/compile';
import { readJson, writeWhole } from '../../adapters/data-dir/data-dir.ts';
import type { DesiredReplica } from '../../core/reconcile/types.ts';
import { sameValue } from '../../core/state/stable.ts';
import { dataSetOf, newestBackup } from '../../model/backups.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { Null } from '../../model/record-schemas.ts';
import { SEED_CONTENT } from '../../model/task-mounts.ts';
import type { Runtime } from '../../ports/runtime.ts';
import type { MountContext } from './context.ts';
import { CONFLICTS_NAMED, conflictRecords, reportConflicts } from './core.ts';
import { type Conflict, contentAt, mergeFiles } from './merge.ts';

// Delivers project files into a replica's volumes, after its restore and before its start.

/** The only part of a seed's snapshot. */
export const SEED_PART = 'volume/files';
/** A start waits no longer for its conflicts to be recorded. */
const REPORT_TIMEOUT_MS = 2_000;

const Path = Type.Refine(Type.String(), (path) => !path.split('/').includes('..'));
/** Stored in the volume, beside the content, so that both are backed up and restored together. */
const delivery = Compile(
  Type.Object({
    seed: Type.String(),
    delivered: Type.Array(Type.Tuple([Path, Type.Object({ content: Type.String(), mode: Type.Integer() })])),
    conflicts: Type.Array(Type.Object({ path: Path, wanted: Null(Type.String()) })),
  }),
);

export async function seedVolumes(
  ctx: MountContext,
  replica: DesiredReplica,
  runtime: Runtime,
  signal: AbortSignal,
): Promise<void> {
  const { taskId, spec } = replica;
  const volumes = spec.volumes.filter(({ seed }) => seed !== undefined);
  const parts = await runtime.dataParts({ ...replica, spec: { ...spec, volumes } }, signal);
  for (const [volume, mounts] of Map.groupBy(volumes, ({ name }) => name)) {
    const seed = mounts[0]?.seed;
    const dir = parts.find(({ name }) => name === `volume/${volume}`)?.path;
    if (seed === undefined || dir === undefined) continue;
    const conflicts = await seedVolume(ctx, { dir, seed, writable: mounts.some((m) => !m.readOnly) }, signal);
    const paths = conflicts.slice(0, CONFLICTS_NAMED).map(({ path }) => path.slice(0, 512));
    const report = { taskId, volume, seed, count: conflicts.length, paths };
    const known = conflictRecords.get(ctx.peer.state(), `${taskId}.${volume}`);
    if (known === undefined ? report.count === 0 : sameValue(known, report)) continue;
    if (report.count > 0) ctx.log.warn(report, 'local edits conflict with what the application wrote');
    const command = reportConflicts.create({ by: ctx.peer.self, at: ctx.clock.wall() }, report);
    await Promise.race([ctx.propose(command), delay(REPORT_TIMEOUT_MS, undefined, { ref: false })]);
  }
}

async function seedVolume(
  ctx: MountContext,
  { dir, seed, writable }: { readonly dir: string; readonly seed: string; readonly writable: boolean },
  signal: AbortSignal,
): Promise<readonly Conflict[]> {
  const [mount, staging, file] = [join(dir, SEED_CONTENT), join(dir, 'incoming'), join(dir, 'delivered.json')];
  const stored = await readJson(file);
  // Without a base every difference is a conflict, so nothing is overwritten.
  const last = delivery.Check(stored) ? stored : undefined;
  const snapshot = newestBackup(ctx.peer.state().dataSets.get(dataSetOf(seed, 0)));
  if (last?.seed === seed && (snapshot === undefined || !(await anyResolved(mount, last.conflicts))))
    return last.conflicts;
  if (snapshot === undefined)
    throw new TaskOrgError('not_found', `the project files ${seed} are not in the cluster`, {
      hint: 'run task-org compose up in the project directory',
    });
  await ctx.blobs.get(snapshot, signal);
  await rm(staging, { recursive: true, force: true });
  await mkdir(staging);
  try {
    await ctx.blobs.trees.restore(snapshot.root, [{ name: SEED_PART, path: staging }], signal);
    const incoming = join(staging, SEED_CONTENT);
    const { delivered, conflicts } = await mergeFiles({ incoming, mount, writable }, new Map(last?.delivered), signal);
    await writeWhole(file, Buffer.from(JSON.stringify({ seed, delivered: [...delivered], conflicts })));
    return conflicts;
  } finally {
    await rm(staging, { recursive: true, force: true });
  }
}

/** Whether the user has removed one of the named files, or given it the project's content. */
async function anyResolved(mount: string, conflicts: readonly Conflict[]): Promise<boolean> {
  for (const { path, wanted } of conflicts.slice(0, CONFLICTS_NAMED))
    if (((await contentAt(mount, path)) ?? wanted) === wanted) return true;
  return false;
}
