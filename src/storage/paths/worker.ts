import { type MessagePort, parentPort, workerData } from 'node:worker_threads';
import { type packError, unpackError } from '#adapters/worker/messages.ts';
import { Moved, serve } from '#adapters/worker/serve.ts';
import { PendingRequests } from '#driver/pending-requests.ts';
import type { ChunkId } from '#model/backups.ts';
import { matching } from '#model/name-patterns.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import type { TreeEntry } from '#ports/data-trees.ts';
import { type ChunkFilesOptions, openChunkFiles } from '../chunks/chunk-files.ts';
import { PAGE_ROWS, type SnapshotView } from '#model/snapshot-paths.ts';
import { findMissing, type LivePart, moveIn } from './add-missing.ts';
import { planWithDatabases } from './databases.ts';
import { extract, graft, type Scope } from './graft.ts';
import { deleted, type OpenSnapshot, type Restored, versions } from './history.ts';
import { contents, differences, entries, lookUp } from './queries.ts';
import { SnapshotReader } from './snapshot-reader.ts';
import { type Paging, sortedPage } from './sorted-page.ts';
import { surveyPart } from './survey.ts';

// The thread that decrypts and searches snapshots. Each call has a port on which it asks the main thread for chunks.
// A call can have several requests pending, and their replies come in any order.

export interface SnapshotRef {
  /** Only `versions` and `deleted` need it. */
  readonly view?: SnapshotView;
  /** Undefined for data that has no backup yet. */
  readonly root: ChunkId | undefined;
  /** Only for an off-site snapshot of another cluster. */
  readonly dataKeys?: readonly Uint8Array[] | undefined;
}

export interface Query extends Pick<Scope, 'exact'>, Paging {
  readonly path: string;
  readonly search?: string | undefined;
  readonly match?: string | undefined;
  readonly deletes?: boolean | undefined;
  readonly live?: LivePart;
  /** For `deleted`. */
  readonly restored?: readonly Restored[] | undefined;
  /** For `extract`: the path in the result. */
  readonly to?: string | undefined;
  /** For `contents`: keeps hard links, holes and extended attributes. */
  readonly isExact?: boolean | undefined;
  /** For `contents`: the content ends after this many bytes. */
  readonly maxBytes?: number | undefined;
}

export type Call = Query & { readonly snapshots: readonly SnapshotRef[]; readonly port: MessagePort };

export interface ChunkRequest {
  readonly id: number;
  /** Of the snapshot in the call. */
  readonly index: number;
  readonly ids: readonly ChunkId[];
}

export type ChunkReply =
  | { readonly id: number; readonly chunks: readonly Uint8Array[] }
  | { readonly id: number; readonly error: ReturnType<typeof packError> };

const options = (workerData as { options: ChunkFilesOptions }).options;

function open({ snapshots, port }: Call, signal: AbortSignal): OpenSnapshot[] {
  const pending = new PendingRequests<readonly Uint8Array[]>();
  port.on('message', (reply: ChunkReply) =>
    'error' in reply ? pending.reject(reply.id, unpackError(reply.error)) : pending.resolve(reply.id, reply.chunks),
  );
  signal.addEventListener('abort', () => pending.close(signal.reason));
  return snapshots.map(({ view, root, dataKeys = options.dataKeys }, index) => ({
    view: view as SnapshotView,
    reader: new SnapshotReader(root, dataKeys, (ids) =>
      pending.request((id) => port.postMessage({ id, index, ids } satisfies ChunkRequest)),
    ),
  }));
}

/** For a method that takes one snapshot or two. */
const reading =
  <T>(work: (call: Call, first: SnapshotReader, second: SnapshotReader) => T) =>
  (call: Call, signal: AbortSignal): T =>
    work(call, ...(open(call, signal).map(({ reader }) => reader) as [SnapshotReader, SnapshotReader]));

async function pageOf<T extends { path: string }>(
  all: AsyncIterable<T>,
  limit: number = PAGE_ROWS.default,
): Promise<{ items: T[]; next?: string }> {
  const items: T[] = [];
  for await (const item of all)
    if (items.length < limit) items.push(item);
    else return { items, next: (items.at(-1) as T).path };
  return { items };
}

function writing<T>(work: (store: ChunkFiles) => Promise<T>): Promise<T> {
  const store = openChunkFiles(options);
  return work(store).finally(() => store.close());
}

const methods = {
  parts: reading(async (_call, one) => (await one.root()).parts.map(({ name }) => name)),
  survey: reading(({ path }, one) => surveyPart(one, path)),
  lookUp: reading(({ path }, one) => lookUp(one, path)),
  entries: reading(async ({ path, search, match = search, ...paging }, one) => {
    const isWanted = match ? matching(match) : undefined;
    if (!paging.sort) return await pageOf(entries(one, path, paging.after, isWanted), paging.limit);
    const page = sortedPage<TreeEntry>(paging);
    for await (const entry of entries(one, path, path, isWanted)) page.add(entry);
    return page.result();
  }),
  differences: reading(({ path, after, limit }, older, newer) => pageOf(differences(older, newer, path, after), limit)),
  versions: (call: Call, signal: AbortSignal) => versions(open(call, signal), call.path),
  deleted: (call: Call, signal: AbortSignal) =>
    deleted(open(call, signal), call.path, call, call.restored, call.match ? matching(call.match) : undefined),
  contents: reading(async function* ({ path, isExact, maxBytes }, one) {
    for await (const item of contents(one, path, isExact, maxBytes)) {
      // A piece is copied, because others share its buffer.
      const own = item instanceof Uint8Array ? new Uint8Array(item) : item;
      yield new Moved(own, own instanceof Uint8Array ? [own] : []);
    }
  }),
  plan: reading(({ path, deletes = false, exact }, present, source) =>
    planWithDatabases(present, source, path, deletes, exact),
  ),
  extract: reading(({ path, to, snapshots, exact }, one) =>
    writing((store) => extract(store, one, path, !!snapshots[0]?.dataKeys, to, { exact })),
  ),
  graft: reading(({ path, deletes = false, exact }, present, one) =>
    writing((store) => graft(store, present, one, path, deletes, exact)),
  ),
  missing: reading(
    async ({ path, live }, source, newest) => (await findMissing(source, newest, path, live as LivePart)).missing,
  ),
  extractMissing: reading(async ({ path, live, snapshots }, source, newest) => {
    const { missing, isWanted } = await findMissing(source, newest, path, live as LivePart);
    return {
      missing,
      root: await writing((store) => extract(store, source, path, !!snapshots[0]?.dataKeys, path, { isWanted })),
    };
  }),
  moveIn: ({ path, live }: Call) => moveIn(path, (live as LivePart).directory),
};
export type FileMethods = typeof methods;

serve(parentPort as MessagePort, methods, () => {}, true);
