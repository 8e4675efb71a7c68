import { basename } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { discardedVolumes } from '#core/state/replicated-volumes.ts';
import { dropTrash, encodeDeletion, trashOn } from '#core/state/trash.ts';
import type { FeatureContext } from '#features/context.ts';
import { commit } from '#services/commit.ts';
import { DEFERRED_MS, type SpaceItem } from '#storage/blobs/space-keeper.ts';
import { type UsageSources, walk } from './usage.ts';

// Enters the trash in the ledger of the data directory's disk.

/** The copies of a discarded volume are deleted by a round that runs every ten seconds. */
const DELETION = { pollMs: 250, polls: 80 } as const;

/** What the trash has on this machine, in the order in which it gives way. */
export async function trashItems(
  { driver, clock }: Pick<FeatureContext, 'driver' | 'clock'>,
  sources: UsageSources,
  signal: AbortSignal,
): Promise<SpaceItem[]> {
  const { peer } = driver;
  const uses = trashOn(peer.state(), peer.self);
  const discarded = discardedVolumes.all(peer.state());
  const dirsOf = async (isWanted: (id: string) => boolean): Promise<string[]> =>
    (await sources.copies()).flatMap(({ dir }) => (isWanted(basename(dir)) ? dir : []));
  const bytesOf = async (isWanted: (id: string) => boolean): Promise<number> =>
    (await walk(await dirsOf(isWanted))).bytes;

  async function drop(id: string, volumeIds: readonly string[], closing: AbortSignal): Promise<boolean> {
    const command = dropTrash.create({ by: peer.self, at: clock.wall() }, { ids: [id], cause: 'space' });
    await commit(driver, 'the deletion from the trash', command);
    for (let poll = 0; poll < DELETION.polls && (await dirsOf((one) => volumeIds.includes(one))).length > 0; poll++)
      await delay(DELETION.pollMs, undefined, { signal: closing });
    return true;
  }

  const freeingBytes = await bytesOf((id) => discarded.has(id));
  const items: SpaceItem[] = [
    { kind: 'trash', id: '', bytes: freeingBytes, isFreeing: true, release: async () => false },
  ];
  // The records count chunks before compression, and once for each entry that has them.
  let storedBytes = uses.length === 0 ? 0 : (await sources.blobs.usage(signal)).usedBytes;
  const isRecent = (at: number): boolean => Math.abs(clock.wall() - at) < DEFERRED_MS;
  // The holders of a backup run short together, and each must wait for what another has dropped.
  const hasDropped = peer.state().events.some(({ type, at }) => type === 'trash.dropped' && isRecent(at));
  for (const use of uses) {
    const { at, backupBytes, volumeIds } = use;
    const id = encodeDeletion(use);
    const storeBytes = Math.min(backupBytes, storedBytes);
    storedBytes -= storeBytes;
    const bytes = storeBytes + (volumeIds.length === 0 ? 0 : await bytesOf((one) => volumeIds.includes(one)));
    const release = (closing: AbortSignal): Promise<boolean> => drop(id, volumeIds, closing);
    items.push({
      kind: 'trash',
      id,
      bytes,
      ...(storeBytes > 0 && { storeBytes, isTooRecent: hasDropped && isRecent(at) }),
      release,
    });
  }
  return items;
}
