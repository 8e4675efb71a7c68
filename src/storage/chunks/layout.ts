import { join } from 'node:path';
import type { ChunkId } from '../../model/backups.ts';
import { chunkDigest } from '../../model/chunk-id.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { type StoreHost, THIS_MACHINE } from './host.ts';

// Where things stand below the store's directory:
//   xy/ID             a chunk, whole and on disk. xy, its shelf, are the two characters before the last of its id (the last has 8
//                     values only): up to 1024 directories fill evenly
//   write/OWNER/N     being written by one thread, renamed into place by its flush
//   sweep/ID          being looked at once more by the collector
//   spoiled/ID        did not have the bytes of its id when it was read

/** What `chunkDigest` takes, for a hundredth of its price. */
const ID = /^bafkrei[a-z2-7]{51}[aeimquy4]$/;
export interface Layout {
  readonly dir: string;
  readonly write: string;
  readonly sweep: string;
  readonly spoiled: string;
  readonly host: StoreHost;
}

export const layoutOf = (dir: string, host: StoreHost = THIS_MACHINE): Layout => ({
  dir,
  host,
  write: join(dir, 'write'),
  sweep: join(dir, 'sweep'),
  spoiled: join(dir, 'spoiled'),
});

export const shardOf = (layout: Layout, id: ChunkId): string => `${layout.dir}/${id.slice(-3, -1)}`;

export const isChunkName = (name: string): name is ChunkId => ID.test(name);

/** The directories that hold chunks, by name. */
export const shardsOf = ({ dir, host }: Layout): string[] => host.readdirSync(dir).filter((name) => name.length === 2);

/** Throws invalid_input for what is no chunk's id: ids come from other machines, and a path is made of them here. */
export function pathOf(layout: Layout, id: ChunkId): string {
  if (!isChunkName(id)) chunkDigest(id);
  return `${shardOf(layout, id)}/${id}`;
}

export const codeOf = (error: unknown): string => (error as NodeJS.ErrnoException).code ?? '';

/** What a person should hear of a failed file operation. */
export function storeError(cause: unknown, doing: string): TaskOrgError {
  const code = codeOf(cause);
  if (code === 'ENOSPC' || code === 'EDQUOT')
    return new TaskOrgError('disk_full', `the disk is full: ${doing} failed; what was there is unharmed`, {
      cause,
      retryable: true,
      hint: 'free some space on the disk of the data directory',
    });
  return new TaskOrgError('store_failed', `${doing} failed (${code || String(cause)})`, {
    cause,
    hint: 'check the disk of the data directory, and the owner and mode of its directory "chunks"',
  });
}

/** Moves a whole chunk to its place. True when its shelf had to be made. */
export function moveToShard(layout: Layout, id: ChunkId, from: string): boolean {
  const place = pathOf(layout, id);
  try {
    layout.host.renameSync(from, place);
    return false;
  } catch (cause) {
    if (codeOf(cause) !== 'ENOENT') throw cause;
  }
  layout.host.mkdirSync(shardOf(layout, id), { recursive: true, mode: 0o700 });
  layout.host.renameSync(from, place);
  return true;
}

/** Makes what is missing, and removes or puts back what a crash left. Any number of threads may do so at once. */
export function prepareLayout(layout: Layout): void {
  const { host } = layout;
  try {
    for (const dir of [layout.write, layout.sweep, layout.spoiled])
      host.mkdirSync(dir, { recursive: true, mode: 0o700 });
    for (const owner of host.readdirSync(layout.write))
      if (!lives(host, owner)) host.rmSync(join(layout.write, owner), { recursive: true, force: true });
    // Nobody knows any more why these were to go: the next collection decides again.
    for (const id of host.readdirSync(layout.sweep)) putBack(layout, id as ChunkId);
  } catch (cause) {
    throw storeError(cause, `opening the chunk store ${layout.dir}`);
  }
}

/** From the collector's hands back to its place. False when somebody else did it. */
export function putBack(layout: Layout, id: ChunkId): boolean {
  try {
    layout.host.renameSync(join(layout.sweep, id), pathOf(layout, id));
    return true;
  } catch (cause) {
    if (codeOf(cause) === 'ENOENT') return false;
    throw cause;
  }
}

let opened = 0;
/** Name of a thread's directory below `write`: tells whether its process still runs. */
export const ownerName = (host: StoreHost, threadId: number): string =>
  `${host.life().join('-')}-${threadId}-${opened++}`;

function lives(host: StoreHost, owner: string): boolean {
  const [pid, startTicks] = owner.split('-').map(Number);
  return pid !== undefined && startTicks !== undefined && pid > 0 && host.lives(pid, startTicks);
}
