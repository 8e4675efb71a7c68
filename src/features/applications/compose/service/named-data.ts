import { dataSetsOf } from '#core/state/apply-data.ts';
import { membersOf } from '#core/state/groups.ts';
import { hasUnsavedWrites, replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type DataSetId, dataSetOf, newestBackup, partsOfDataSet, volumesAmong } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { isImageVolumePart, MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { isReproducible, ownDataVolumes } from '#model/task-mounts.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { isHostPath } from './left-data.ts';
import type { DeletedSet } from '../core/removal.ts';
import type { ServiceData } from '../files-schemas.ts';
import { dataOwnersOf, stackTasks } from '../model.ts';
import type { NamedData } from './lifecycle-schemas.ts';

// Decides which of a stack's data `down -v` deletes: the volumes that its file names, and the anonymous volumes of its services.

const READ_INDEX_MS = 120_000;

export interface Selection {
  readonly deleted: readonly DeletedSet[];
  /** Volumes, or tasks whose data is in anonymous volumes. */
  readonly kept: readonly string[];
  /** One for each task whose data was to be deleted, and stays. */
  readonly warnings: readonly string[];
}

/** What `down -v` does with one data set. `parts` are those of its newest backup, and the volumes that its task declares. */
export function fateOf(
  parts: readonly string[],
  named: readonly string[],
  isTaskNamed: boolean,
): { readonly action: 'delete' | 'keep' | 'split'; readonly foreign: readonly string[] } {
  const isAnonymous = (volume: string): boolean => volume === MEMBER_VOLUMES || isImageVolumePart(`volume/${volume}`);
  const foreign = volumesAmong(parts).filter((volume) => !named.includes(volume) && !isAnonymous(volume));
  const hasNamed = volumesAmong(parts).some((volume) => named.includes(volume));
  if (!hasNamed && !isTaskNamed) return { action: 'keep', foreign };
  if (foreign.length === 0) return { action: 'delete', foreign };
  return { action: foreign.length < parts.length ? 'split' : 'keep', foreign };
}

/** The sets of a stack's tasks and of those that it has removed, also if they have no backup. */
function setsOf(state: ClusterState, stack: string): DataSetId[] {
  const tasks = stackTasks(state, stack);
  const removed = dataOwnersOf(state, stack).filter((name) => !state.taskNames.has(name));
  const names = [...tasks.map(({ spec }) => spec.name), ...removed];
  const volumes = [...replicatedVolumes.all(state).keys()] as DataSetId[];
  return [
    ...new Set([
      ...tasks.flatMap(({ spec, slots }) => (spec.backup ? slots.map(({ slot }) => dataSetOf(spec.name, slot)) : [])),
      ...names.flatMap((name) => dataSetsOf(state, name).map(({ id }) => id)),
      ...volumes.filter((set) => names.includes(partsOfDataSet(set).taskName)),
    ]),
  ];
}

interface Removal extends NamedData {
  readonly stack: string;
  /** The tasks whose last writes may be in no backup. */
  readonly unsaved: readonly string[];
  /** Also those that are down. */
  readonly services: readonly ServiceData[];
  /** The stack's present tasks stay, and so does their data. */
  readonly isPartial?: boolean;
}

/** The stack's tasks have stopped. Records nothing. */
export async function selectNamedData(
  state: ClusterState,
  transfers: Pick<VolumeTransfers, 'partsIn' | 'stageSelection'>,
  { stack, unsaved, services, isPartial = false, ...named }: Removal,
): Promise<Selection | 'all'> {
  const volumesOf = (some: readonly ServiceData[]): string[] =>
    some.flatMap(({ mounts }) => mounts.map(({ volume }) => volume)).filter((volume) => !isHostPath(volume));
  const deleted: DeletedSet[] = [];
  const warnings: string[] = [];
  const kept = volumesOf(services.filter(({ isUnprotected }) => isUnprotected)).filter(
    (volume) => !named.volumes.includes(volume),
  );
  for (const set of setsOf(state, stack)) {
    const { taskName } = partsOfDataSet(set);
    const spec = taskNamed(state, taskName)?.spec;
    if (isPartial && spec !== undefined) continue;
    const backup = newestBackup(state.dataSets.get(set));
    const signal = AbortSignal.timeout(READ_INDEX_MS);
    const stored = await transfers.partsIn(backup, signal).catch((error: unknown) => {
      warnings.push(
        `no data of ${taskName} was deleted: its volumes could not be listed: ${toTaskOrgError(error).message}`,
      );
    });
    if (stored === undefined) {
      kept.push(`the data of ${taskName}`);
      continue;
    }
    // A replicated volume may be in no backup.
    const former = backup === undefined ? volumesOf(services.filter(({ holder }) => holder === taskName)) : [];
    const declared = (spec ? ownDataVolumes(spec).map(({ name }) => name) : former).map((name) => `volume/${name}`);
    const copied = spec?.volumes.filter(isReproducible).map(({ name }) => `volume/${name}`) ?? [];
    const parts = [...new Set([...stored, ...declared])].filter((part) => !copied.includes(part));
    const users = [taskName, ...membersOf(state, taskName).map((member) => member.spec.name)];
    const { action, foreign } = fateOf(
      parts,
      named.volumes,
      users.some((name) => named.tasks.includes(name)),
    );
    if (action === 'delete') deleted.push({ set });
    else kept.push(...(foreign.length > 0 ? foreign : [`the data of ${taskName}`]));
    if (action !== 'split') continue;
    const notDeleted = (why: string): void =>
      void warnings.push(`no data of ${taskName} was deleted: it could not be separated from ${foreign[0]}: ${why}`);
    if (backup === undefined || hasUnsavedWrites(state, set) || unsaved.includes(taskName))
      notDeleted('its last writes are in no backup');
    else
      await transfers
        .stageSelection(
          backup,
          foreign.map((volume) => `volume/${volume}`),
          signal,
        )
        .then(
          (rest) => void (rest.root !== backup.root && deleted.push({ set, rest })),
          (error: unknown) => notDeleted(toTaskOrgError(error).message),
        );
  }
  return kept.length === 0 && !isPartial ? 'all' : { deleted, kept: [...new Set(kept)], warnings };
}
