import { mkdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import type Docker from 'dockerode';
import { type Static, Type } from 'typebox';
import { readOptionalText, writeWhole } from '#adapters/data-dir/data-dir.ts';
import { parseJson } from '#model/json.ts';
import { checker } from '#model/record-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { adoptedPaths } from '#stored/adopted-paths.ts';
import { COMPOSE, engine } from '../docker/containers.ts';
import { isServiceOf } from '../docker/inventory.ts';
import { adoptedDir } from '../moves/directory.ts';

// Records what an adoption has left on this machine. The record is a local file, so no API client can direct the peer at a path.

const Originals = Type.Object({
  version: Type.Literal(1),
  /** The attempt of the adoption that this file describes. */
  attempt: Type.String(),
  /** The containers are listed by name, because a container from `docker run` has no Compose labels. */
  containers: Type.Array(Type.String()),
  /** `volume` is the cluster's volume that has the files of `path`. */
  paths: Type.Array(
    Type.Object({
      path: Type.String(),
      volume: Type.String(),
      dockerVolume: Type.Optional(Type.String()),
      wasLive: Type.Optional(Type.Boolean()),
    }),
  ),
  /** When the last copy began. Adoptions by earlier releases lack this field. */
  copiedAt: Type.Optional(Type.Number()),
});
export type Originals = Static<typeof Originals>;
const check = checker(Originals);

const fileOf = (dataDir: string, stack: string): string => join(adoptedDir(dataDir), `${stack}.json`);

/** Returns undefined if the file is missing or damaged, or describes an adoption other than `attempt`. */
export async function readOriginals(dataDir: string, stack: string, attempt?: string): Promise<Originals | undefined> {
  const read = check(parseJson((await readOptionalText(fileOf(dataDir, stack))) ?? ''));
  return read.ok && read.value.attempt === (attempt ?? read.value.attempt) ? read.value : undefined;
}

export async function writeOriginals(dataDir: string, stack: string, originals: Originals): Promise<void> {
  await mkdir(dirname(fileOf(dataDir, stack)), { recursive: true, mode: 0o700 });
  await writeWhole(fileOf(dataDir, stack), Buffer.from(JSON.stringify(originals)));
}

/** For a stack that an earlier release adopted without recording its paths. */
export const pathsOfContainers = (
  specs: readonly TaskSpec[],
  all: readonly Docker.ContainerInfo[],
  adoptedAt: number,
): Promise<Originals['paths']> =>
  adoptedPaths(specs, adoptedAt, {
    containersOf: ({ stack = '', service }) =>
      all.filter((info) => isServiceOf(stack, info) && info.Labels[`${COMPOSE}service`] === service),
    mountpointOf: async (volume) => (await engine().getVolume(volume).inspect()).Mountpoint,
  });
