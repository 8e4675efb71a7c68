import type Docker from 'dockerode';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';

// The first releases with `adopt` did not record which folders and Docker volumes it had copied.

export interface AdoptedPath {
  readonly path: string;
  /** The cluster's volume that has the files of `path`. */
  readonly volume: string;
  readonly dockerVolume?: string;
}

export interface OriginalContainers {
  /** Docker's own containers of the task's service. */
  containersOf(spec: TaskSpec): readonly Docker.ContainerInfo[];
  mountpointOf(dockerVolume: string): Promise<string>;
}

/** Derives the paths from the mounts of the containers that existed at `adoptedAt` (epoch ms). */
export async function adoptedPaths(
  specs: readonly TaskSpec[],
  adoptedAt: number,
  { containersOf, mountpointOf }: OriginalContainers,
): Promise<AdoptedPath[]> {
  const paths = new Map<string, AdoptedPath>();
  for (const spec of specs) {
    // A container that was created later may mount other data, such as that of another clone.
    const adopted = containersOf(spec).filter(({ Created }) => Created * 1000 <= adoptedAt);
    for (const { Source, Name: dockerVolume, Destination } of adopted.flatMap(({ Mounts }) => Mounts)) {
      const { name: volume, subPath } = spec.volumes.find((one) => one.path === Destination) ?? {};
      if (volume === undefined || (!dockerVolume && subPath !== SEED_CONTENT)) continue;
      // The engine lists no source for a volume that only the image declares.
      const path = Source || (await mountpointOf(dockerVolume ?? ''));
      paths.set(path, { path, volume, ...(dockerVolume && { dockerVolume }) });
    }
  }
  return [...paths.values()];
}
