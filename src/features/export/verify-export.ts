import { hash } from 'node:crypto';
import { readFile, rm } from 'node:fs/promises';
import { layoutOf, pathOf } from '../../storage/chunks/layout.ts';
import type { ChunkId } from '../../model/backups.ts';
import { chunkDigest } from '../../model/chunk-id.ts';
import { chunksIn, dirError, type FoundManifest, readList, removeList } from './export-dir.ts';
import type { ProgressReporter } from '../../terminal/progress.ts';

export interface Verified {
  /** The number of chunks that are missing or do not match their id. */
  readonly damaged: number;
  /** For each damaged export, by its time: how many of its data sets and images are incomplete. */
  readonly lacking: ReadonlyMap<number, number>;
}

/**
 * Verifies every chunk of these exports, which needs no key. Deletes damaged chunks if the directory is writable, so
 * that the next export copies them again if the cluster still has them.
 */
export async function verifyExports(
  dir: string,
  manifests: readonly FoundManifest[],
  progress: ProgressReporter,
): Promise<Verified> {
  const layout = layoutOf(chunksIn(dir));
  const sound = new Map<ChunkId, boolean>();
  const whole = new Map<ChunkId, boolean>();
  let bytes = 0;

  async function isSound(id: ChunkId): Promise<boolean> {
    const path = pathOf(layout, id);
    const stored = await readFile(path).catch(() => undefined);
    if (stored !== undefined && hash('sha256', stored, 'buffer').equals(chunkDigest(id))) {
      progress.moved((bytes += stored.length));
      return true;
    }
    await rm(path, { force: true }).catch(() => {});
    return false;
  }

  async function isWhole(list: ChunkId): Promise<boolean> {
    const chunks = await readList(dir, list);
    let all = chunks !== undefined;
    for (const id of chunks ?? []) {
      if (!sound.has(id)) sound.set(id, await isSound(id));
      all &&= sound.get(id) === true;
    }
    if (!all) await removeList(dir, list).catch(() => {});
    return all;
  }

  const lacking = new Map<number, number>();
  try {
    for (const { about } of manifests) {
      progress.step(new Date(about.at).toISOString());
      for (const list of about.whole) if (!whole.has(list)) whole.set(list, await isWhole(list));
      const broken = about.whole.filter((list) => whole.get(list) !== true).length;
      if (broken > 0) lacking.set(about.at, broken);
    }
  } catch (error) {
    throw dirError(dir, error);
  }
  return { damaged: [...sound.values()].filter((isGood) => !isGood).length, lacking };
}
