import { needAfterFailure, needOfImages } from '#core/space/give-way.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NeedAt, SpaceItem, SpaceKeeper } from '#storage/blobs/space-keeper.ts';
import { type Dependencies, unusedImageItems } from './image-cleanup.ts';
import { keptImageItems } from './kept-images.ts';

// Enters old images in the ledger of the engine's disks, and makes room there for new ones.

export interface ImageSpace {
  /** Lets old images give way while the engine's disk is short. */
  keepSpare(signal: AbortSignal): Promise<void>;
  /** Runs `work`, which brings an image, after old ones have made room for it. If it still lacks space, more gives way. */
  withRoom<T>(signal: AbortSignal, work: () => Promise<T>): Promise<T>;
}

/** `engineDirs` is empty for an engine on another machine, or none. */
export function createImageSpace(
  deps: Dependencies,
  space: SpaceKeeper,
  engineDirs: (signal: AbortSignal) => Promise<string[]>,
): ImageSpace {
  const { driver, log } = deps;
  const onError = (error: unknown): false => {
    log.warn({ error: String(error) }, 'an old image was not removed');
    return false;
  };
  /** An image that the engine refuses to remove must not hold up the others. Without a master, none can be removed. */
  const tolerant = (item: SpaceItem, dirs: string[]): SpaceItem => ({
    ...item,
    dirs,
    release: async (signal) => {
      if ((await driver.readCurrent()).ok) return await item.release(signal).catch(onError);
      throw new TaskOrgError('no_quorum', 'no image is removed while the current list of tasks is unavailable');
    },
  });
  space.register({
    kinds: ['unused-image', 'earlier-image', 'previous-image'],
    list: async (signal) => {
      const dirs = await engineDirs(signal);
      if (dirs.length === 0) return [];
      const items = [...(await unusedImageItems(deps, signal)), ...(await keptImageItems(deps, signal))];
      return items.map((item) => tolerant(item, dirs));
    },
  });

  async function makeRoom(signal: AbortSignal, comingBytes = 0): Promise<void> {
    for (const dir of await engineDirs(signal)) await space.makeRoom({ ...needOfImages(comingBytes), dir }, signal);
  }

  return {
    keepSpare: makeRoom,
    withRoom: async (signal, work) => {
      // Its size is unknown, and is taken to be that of the largest earlier version.
      await keptImageItems(deps, signal)
        .then((kept) => makeRoom(signal, Math.max(0, ...kept.map(({ bytes }) => bytes))))
        .catch(onError);
      const needAt = async (dir: string): Promise<NeedAt> => ({ ...needAfterFailure(await space.ledger(dir)), dir });
      return await space.retrying(work, async () => Promise.all((await engineDirs(signal)).map(needAt)), signal);
    },
  };
}
