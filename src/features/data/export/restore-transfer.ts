import type { ApiClient } from '#client/api-client.ts';
import { inParallel } from '#driver/in-parallel.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';
import type { ProgressReporter } from '#terminal/progress.ts';
import type { Content } from './contents.ts';
import { downloadCache } from './download-cache.ts';
import type { ImageHead } from './import-frames.ts';
import { REQUESTS_AT_ONCE } from './repository/objects.ts';
import { DamagedData } from './repository/reader.ts';
import { checkPresent, damageError, idsOf } from './restore-check.ts';
import { missingOnPeer, sendChunks } from './send-chunks.ts';
import type { ImportSpace, Staged } from './snapshot-routes.ts';
import type { Source } from './source.ts';

// Moves the bulk data of a restore. `prepare` reads and checks all of it before the cluster is changed. Volumes go straight
// into the peer's chunk store, where no record names them yet. Sending an image or project files changes the cluster, so those
// wait on the client's disk.

/** Left free on the client's disk, besides what a peer on the same disk needs. */
const RESERVE_BYTES = 1024 ** 3;

export interface Transfer {
  /** Throws refused for damage, or disk_full. Changes no record. */
  prepare(contents: readonly Content[]): Promise<void>;
  /** The root under which the peer holds a prepared data set. */
  stagedRoot(root: ChunkId): Promise<string>;
  /** Makes a data set of the export the newest backup of the slot or the data set at `path`. */
  commit(path: string, root: ChunkId): Promise<void>;
  sendFiles<T>(path: string, root: ChunkId): Promise<T>;
  sendImage(head: ImageHead, list: ChunkId): Promise<unknown>;
  /** Deletes what was kept on the client's disk. */
  removeDownloads(): Promise<void>;
}

const goesToPeer = ({ kind }: Content): boolean => kind === 'data';

export function createTransfer(
  client: ApiClient,
  source: Source,
  stagingDir: string | undefined,
  progress: ProgressReporter,
): Transfer {
  const { reader } = source;
  const { dataKeys } = source.manifest;
  const cache = downloadCache(reader, dataKeys[0] as Uint8Array, stagingDir);
  const usesCache = source.kind !== 'directory' || stagingDir !== undefined;
  const staged = new Map<ChunkId, string>();
  /** The chunks of each list, without those that the peer had when the restore began. */
  const needed = new Map<ChunkId, readonly ChunkId[]>();
  let movedBytes = 0;

  function moved(bytes: number): void {
    movedBytes += bytes;
    progress.moved(movedBytes);
  }
  const checked = usesCache ? cache : reader;
  function read(list: ChunkId): AsyncIterable<StoredBytes> {
    const ids = needed.get(list);
    return ids === undefined ? reader.list(list) : checked.chunks(ids);
  }
  const sendFiles = async <T>(path: string, root: ChunkId): Promise<T> =>
    await sendChunks<T>(client, path, { dataKeys, root }, read(root), moved);

  async function stage(root: ChunkId, chunks: AsyncIterable<StoredBytes>): Promise<string> {
    const answer = await sendChunks<Staged>(client, '/v1/import/snapshots', { dataKeys, root }, chunks, moved);
    staged.set(root, answer.root);
    return answer.root;
  }
  const stagedRoot = async (root: ChunkId): Promise<string> =>
    staged.get(root) ?? (await stage(root, reader.list(root)));
  async function unsent(content: Content): Promise<readonly ChunkId[]> {
    const ids = needed.get(content.list) ?? (await idsOf(source, content));
    return goesToPeer(content) ? await missingOnPeer(client, ids) : ids;
  }

  async function checkSpace(contents: readonly Content[], space: ImportSpace): Promise<void> {
    const stored = new Set<ChunkId>();
    let keptBytes = 0;
    let largestBytes = 0;
    for (const content of contents) {
      const ids = needed.get(content.list) ?? [];
      if (content.kind !== 'image') for (const id of ids) stored.add(id);
      if (goesToPeer(content)) continue;
      const bytes = reader.storedBytes(ids);
      keptBytes += bytes;
      largestBytes = Math.max(largestBytes, bytes);
    }
    const storedBytes = reader.storedBytes(stored);
    // An image or a set of files passes through a temporary store.
    if (storedBytes > space.availableBytes || largestBytes > space.freeBytes)
      throw peerIsFull(
        storedBytes > space.availableBytes ? [storedBytes, space.availableBytes] : [largestBytes, space.freeBytes],
      );
    if (usesCache && keptBytes > 0 && !(await cache.reserve(2 * (keptBytes + storedBytes) + RESERVE_BYTES)))
      progress.step(`${cache.dir} has no room, so ${formatBytes(keptBytes)} are downloaded twice (--staging-dir)`);
  }

  return {
    prepare: async (contents) => {
      await checkPresent(source, contents, progress.step);
      const inDoubt = new Map<ChunkId, Set<ChunkId>>();
      const space = await client.get<ImportSpace>('/v1/import/space');
      const distinct = [...new Map(contents.map((content) => [content.list, content])).values()];
      await inParallel(
        distinct,
        REQUESTS_AT_ONCE,
        async (content) => void needed.set(content.list, await unsent(content)),
      );
      await checkSpace(distinct, space);
      for (const content of distinct) {
        progress.step(`reading ${content.label}`);
        // Asks again, because data sets share chunks.
        const ids = await unsent(content);
        const unread = new Set(ids);
        inDoubt.set(content.list, unread);
        async function* chunks(): AsyncGenerator<StoredBytes> {
          for await (const chunk of (goesToPeer(content) ? reader : checked).chunks(ids)) {
            unread.delete(chunk.id);
            yield chunk;
          }
        }
        try {
          if (goesToPeer(content)) await stage(content.list, chunks());
          else for await (const { stored } of chunks()) moved(stored.length);
        } catch (error) {
          if (error instanceof DamagedData) throw await damageError(source, contents, progress.step, inDoubt);
          const { code, message, hint = 'the same command again resumes' } = toTaskOrgError(error);
          throw new TaskOrgError(code, `nothing was changed: ${content.label}: ${message}`, { cause: error, hint });
        }
      }
    },
    stagedRoot,
    commit: async (path, root) => {
      await client.json('POST', path, { root: await stagedRoot(root) });
    },
    sendFiles,
    sendImage: async (head, list) => await sendChunks(client, '/v1/images', head, read(list), moved),
    removeDownloads: async () => (usesCache ? await cache.remove() : undefined),
  };
}

const peerIsFull = ([neededBytes, freeBytes]: readonly [number, number]): TaskOrgError =>
  new TaskOrgError(
    'disk_full',
    `nothing was changed: the restore needs ${formatBytes(neededBytes)} on this peer, which has room for ${formatBytes(freeBytes)}`,
    { hint: 'free some space or raise its data.quota, run this on another machine, or restore less (--only, --stack)' },
  );
