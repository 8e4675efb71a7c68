import { mkdir, mkdtemp, rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { ChunkId } from '../../model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import type { NodeId } from '../../model/ids.ts';
import type { DataPart } from '../../ports/data-trees.ts';
import type { BackupContext } from '../../features/backup/service/context.ts';

/** As the runtimes name them. A snapshot's index could say anything else. */
const PART = /^(work|layer|image|memory|volume\/[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62})$/;

/** Directories of its own for each part, under their names in `dir`, gone afterwards whatever happens. What a crash leaves is removed at the next start. */
export async function inScratch<T>(
  ctx: Pick<BackupContext, 'scratchDir'>,
  names: readonly string[],
  work: (parts: readonly DataPart[], dir: string) => Promise<T>,
): Promise<T> {
  await mkdir(ctx.scratchDir, { recursive: true, mode: 0o700 });
  const dir = await mkdtemp(join(ctx.scratchDir, 'd-'));
  try {
    const odd = names.find((name) => !PART.test(name));
    if (odd !== undefined) throw new TaskOrgError('internal', `a snapshot has a part called ${odd.slice(0, 80)}`);
    return await work(
      names.map((name) => ({ name, path: join(dir, name) })),
      dir,
    );
  } finally {
    await rm(dir, { recursive: true, force: true });
  }
}

/** Machines asked for what none of a backup's holders has whole. */
const OTHERS = 32;

/**
 * Brings all chunks of a snapshot here, from its holders. What none of them has, because it rotted there, may stand in other backups:
 * then whoever holds any is asked. What is here already costs a look. Returns bytes fetched; throws not_found naming how many nobody has.
 */
export async function fetchSnapshot(
  { peer, exchange }: Pick<BackupContext, 'peer' | 'exchange'>,
  { root, holders }: { readonly root: ChunkId; readonly holders: readonly NodeId[] },
  signal: AbortSignal,
  onBytes?: (bytes: number) => void,
): Promise<number> {
  const inReach = (ids: Iterable<NodeId>): NodeId[] =>
    [...ids].filter((id) => id !== peer.self && peer.members().get(id)?.status === 'alive');
  const from = inReach(new Set(holders));
  try {
    return await exchange.fetch(root, from, signal, onBytes);
  } catch (error) {
    const others = inReach(peer.state().heldData.keys()).filter((id) => !from.includes(id));
    if (toTaskOrgError(error).code !== 'not_found' || others.length === 0) throw error;
    return await exchange.fetch(root, others.slice(0, OTHERS), signal, onBytes);
  }
}
