import { dataSetOf, type DataSetId } from '#model/backups.ts';
import { isReproducible, ownDataVolumes } from '#model/task-mounts.ts';
import { isImageVolumePart, MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { keepsLayer, type TaskSpec } from '#model/task-spec.ts';
import type { TestStackPart } from '../model.ts';
import { type Isolation, nameInTestStack, volumeInTestStack } from './isolate.ts';

export interface Mapping {
  readonly parts: TestStackPart[];
  /** Volumes that should have a backup, and have none. A check without them would prove nothing. */
  readonly missing: string[];
  readonly notes: string[];
}

/** Decides which part of which snapshot each volume of the test stack gets. A volume that has moved between tasks is found by its name. */
export function mapParts(
  names: Pick<Isolation, 'stack' | 'testStack'>,
  specs: readonly TaskSpec[],
  snapshots: readonly { readonly set: DataSetId; readonly parts: readonly string[] }[],
): Mapping {
  const mapping: Mapping = { parts: [], missing: [], notes: [] };
  const seeded: TestStackPart[] = [];
  for (const spec of specs) {
    const own = snapshots.findIndex(({ set }) => set === dataSetOf(spec.name, 0));
    const label = spec.service ?? spec.name;
    const unnamed = (snapshots[own]?.parts ?? []).filter(
      (part) => isImageVolumePart(part) || part === `volume/${MEMBER_VOLUMES}`,
    );
    const declared = ownDataVolumes(spec).map(({ name }) => `volume/${name}`);
    for (const from of new Set([...declared, ...unnamed])) {
      const volume = from.slice('volume/'.length);
      const isOwn = snapshots[own]?.parts.includes(from) === true || volumeInTestStack(names, volume) === volume;
      const snapshot = isOwn ? own : snapshots.findIndex(({ parts }) => parts.includes(from));
      if (snapshots[snapshot]?.parts.includes(from))
        mapping.parts.push({
          snapshot,
          from,
          task: nameInTestStack(names, spec.name),
          to: `volume/${volumeInTestStack(names, volume)}`,
        });
      else if (volume !== MEMBER_VOLUMES && !spec.volumes.some(({ name, seed }) => name === volume && seed))
        mapping.notes.push(`the volume ${volume} is in no backup, and starts empty`);
    }
    // A snapshot of project files is among them only if the cluster lacks those files.
    for (const [name, { seed = '' }] of new Map(spec.volumes.filter(isReproducible).map((one) => [one.name, one]))) {
      const snapshot = snapshots.findIndex(({ set }) => set === dataSetOf(seed, 0));
      const [from] = snapshots[snapshot]?.parts ?? [];
      if (from !== undefined)
        seeded.push({
          snapshot,
          from,
          task: nameInTestStack(names, spec.name),
          to: `volume/${volumeInTestStack(names, name)}`,
        });
    }
    if (
      spec.backup !== undefined &&
      own < 0 &&
      !mapping.parts.some(({ task }) => task === nameInTestStack(names, spec.name))
    )
      mapping.missing.push(spec.name);
    if (keepsLayer(spec)) mapping.notes.push(`${label} starts without its changes to its own file system`);
    if (spec.replicas > 1) mapping.notes.push(`${label} has one replica instead of ${spec.replicas}`);
  }
  return { ...mapping, parts: [...mapping.parts, ...seeded] };
}
