import { dataSetsOfSpecs } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type BackupRecord, dataSetOf, hasBackups } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { volumesLacking } from '#model/task-mounts.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { revisionsOf } from '#features/applications/compose/core.ts';
import { findStored, specsOfRevision } from '#features/applications/compose/service.ts';
import { hasSecret } from '#features/applications/secrets/model.ts';
import { withEdits } from '#features/data/project-volumes/core.ts';
import type { FoundPoint } from '../core/choose.ts';
import { dataUpTo, lookUp, type PointData } from '../core/points.ts';
import { versionsOf } from '../core/versions.ts';
import { type Definition, specsAt } from './specs-at.ts';

// Completes a point with the specs, secrets and files that belong to its data.

export type PartsIn = (backup: BackupRecord) => Promise<readonly string[]>;

export interface StackAtPoint extends Definition {
  readonly data: readonly PointData[];
  /** Of the stored files. */
  readonly revision: number | undefined;
  /** The volumes that the specs mount, and that the data lacks. */
  readonly lacking: readonly string[];
}

/** The same API on other records, for reading. */
const reading = (api: ApiContext, state: ClusterState): ApiContext => ({
  ...api,
  driver: { ...api.driver, peer: { ...api.driver.peer, state: () => state } },
});

export async function lackingIn(specs: readonly TaskSpec[], data: readonly PointData[], partsIn: PartsIn) {
  const lacking: string[] = [];
  for (const spec of specs) {
    const own = data.find(({ set }) => set === dataSetOf(spec.name, 0));
    if (own !== undefined) lacking.push(...volumesLacking(spec, await partsIn(own.backup)));
  }
  return lacking;
}

/** The data sets of `specs`, each with its backup in `data`, or else its last one up to the point. */
function dataFor({ state, at }: FoundPoint, specs: readonly TaskSpec[], data: readonly PointData[]): PointData[] {
  return dataSetsOfSpecs(specs).flatMap((set) => data.find((one) => one.set === set) ?? dataUpTo(state, [set], at));
}

async function recorded(api: ApiContext, stack: string, point: FoundPoint, partsIn: PartsIn): Promise<StackAtPoint> {
  const { state, version, at } = point;
  if (version.specs === undefined) {
    const definition = await specsAt(api, stack, at);
    const data = dataFor(point, definition.specs, point.data);
    const revision = revisionsOf(state, stack).find((one) => one.at <= at)?.revision;
    return { ...definition, data, revision, lacking: await lackingIn(definition.specs, data, partsIn) };
  }
  const lacking = await lackingIn(version.specs, point.data, partsIn);
  const own = { specs: version.specs, data: point.data, revision: version.revision, lacking, notes: [] };
  // The replica that a deployment replaces takes its last backup after that deployment was recorded.
  const { specs, event, revision } = versionsOf(state, stack).find(({ until }) => until === version.since) ?? {};
  if (lacking.length === 0 || event === undefined || !specs?.length) return own;
  const data = dataFor(point, specs, [...point.data, ...lookUp(state, event.data)]);
  return (await lackingIn(specs, data, partsIn)).length === 0 ? { specs, data, revision, lacking: [], notes: [] } : own;
}

/** Reads the indexes of the point's backups, and changes nothing. */
export async function stackAt(
  api: ApiContext,
  stack: string,
  point: FoundPoint,
  partsIn: PartsIn,
): Promise<StackAtPoint> {
  const { state, at, trash } = point;
  if (trash !== undefined && api.permit !== undefined)
    throw new TaskOrgError('forbidden', `a limited token cannot use the trash, where this point of ${stack} is`);
  const then = reading(api, state);
  const found = await recorded(then, stack, point, partsIn);
  // A restore records the specs that it replaces with their edits.
  const hasEdits = point.isEvent && point.version.event?.kind === 'restore';
  const specs = hasEdits ? found.specs : found.specs.map((spec) => withEdits(state, spec, at));
  const present = api.driver.peer.state();
  const lacksSecret = specs.flatMap(referencesOf).some(({ kind, source }) => !hasSecret(present, kind, source));
  const stored = lacksSecret && found.revision ? findStored(then, stack, found.revision) : undefined;
  const values = found.values ?? (stored && (await specsOfRevision(then, stored)).values);
  const withoutData = dataSetsOfSpecs(specs).filter(
    (set) => hasBackups(state.dataSets.get(set)) && !found.data.some((one) => one.set === set),
  );
  if (withoutData.length > 0 && !point.isEvent)
    throw new TaskOrgError('not_found', `${withoutData.join(', ')} has no backup of that time`, {
      hint: `task-org history ${stack} lists the points that have all of its data`,
    });
  const notes = [...found.notes, ...withoutData.map((set) => `${set} had no backup yet, so this point lacks its data`)];
  return { ...found, specs, notes, ...(values && { values }) };
}
