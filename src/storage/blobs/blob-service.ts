import { dirname } from 'node:path';
import type { ChunkId } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import type { TransferOptions } from '../transfer/chunk-exchange.ts';
import { createCaptureInSteps } from './capture-in-steps.ts';
import { createCollector } from './collection-schedule.ts';
import { CHECKPOINT, createLargeSnapshots } from './large-snapshots.ts';
import { createPutRemotely } from './put-remotely.ts';
import { refetchingTrees, setDamagedAside, withRefetch } from './refetch-damaged.ts';
import { createReplication } from './replicate.ts';
import { inScratch } from './scratch.ts';
import { SnapshotLeases } from './snapshot-leases.ts';
import { NEED_OF_CHUNK, SpaceKeeper } from './space-keeper.ts';
import { storedBytes } from './stored-bytes.ts';
import type { BlobDeps, BlobService, BlobUser, StoredSnapshot } from './types.ts';

/** How many other machines are asked for chunks that a snapshot's holders lack. */
const MAX_OTHERS = 32;
/** A large snapshot that was fetched is kept for as long as restoring it takes at this rate. */
const USED_BYTES_PER_MS = 10_000;

export function createBlobService(deps: BlobDeps): BlobService {
  const { peer, store, trees, exchange, log } = deps;
  const users: BlobUser[] = [];
  const leases = new SnapshotLeases(deps.leasesFile, deps.clock);
  // A witness that has deleted the data key can read no index, and needs no chunk.
  const collector = createCollector(deps, () => (deps.dataKeys?.length === 0 ? [] : [leased, ...users, leased]));
  const space = new SpaceKeeper({ ...deps, dataDir: dirname(deps.scratchDir), collector });
  const large = createLargeSnapshots(deps, leases, space);
  const reachable = (ids: Iterable<NodeId>): NodeId[] =>
    [...new Set(ids)].filter((id) => id !== peer.self && peer.members().get(id)?.status === 'alive');

  const get: BlobService['get'] = (blob, signal, onBytes) =>
    space.retrying(
      () => getOnce(blob, signal, onBytes),
      async () => [NEED_OF_CHUNK],
      signal,
    );

  const getOnce: BlobService['get'] = async (blob, signal, onBytes) => {
    if ('chunks' in blob) {
      // Unlike `trees`, the readers of plain chunks do not fetch damaged ones again.
      if (!blob.isUnchecked) await setDamagedAside(store, blob.chunks, signal);
      return await exchange.fetch(blob.chunks, reachable(blob.holders), signal, { onBytes });
    }
    const { root, than, sizeBytes } = blob;
    if (!large.isLarge(sizeBytes)) return await getSnapshot(blob, { onBytes }, signal);
    const fetch = () => getSnapshot(blob, { than, onBytes, isLeased: true }, signal);
    // A holder keeps it because of the record.
    return await (blob.holders.includes(peer.self)
      ? fetch()
      : large.keepHere(root, sizeBytes / USED_BYTES_PER_MS, fetch));
  };

  async function getSnapshot(blob: StoredSnapshot, options: TransferOptions, signal: AbortSignal): Promise<number> {
    const holders = reachable(blob.holders);
    try {
      return await exchange.fetch(blob.root, holders, signal, options);
    } catch (error) {
      // A chunk that is damaged on every holder may also be part of another machine's backups.
      const others = reachable(peer.state().dataSetsByHolder.keys()).filter((id) => !holders.includes(id));
      if (toTaskOrgError(error).code !== 'not_found' || others.length === 0) throw error;
      return await exchange.fetch(blob.root, others.slice(0, MAX_OTHERS), signal, options);
    }
  }

  const getIndex: BlobService['getIndex'] = async ({ root, holders }, signal) => {
    for await (const chunks of trees.indexChunksOf(root, signal)) await get({ chunks, holders }, signal);
  };
  const withHolders = (root: ChunkId) => ({ root, holders: users.flatMap((user) => user.holdersOf?.(root) ?? []) });
  const fetch = (root: ChunkId, signal: AbortSignal) => get(withHolders(root), signal);
  const fetchIndex = (root: ChunkId, signal: AbortSignal) => getIndex(withHolders(root), signal);
  const refetch = { store, trees, fetch, fetchIndex, log };
  // Listed before and after the other users, because a lease ends once a record has taken its place, and begins before one ends.
  const leased: BlobUser = {
    inUse: () => leases.all().length > 0,
    snapshots: async () => {
      await leases.save().catch(() => {}); // A full disk needs the collection most.
      return { roots: leases.roots(), storedHere: new Set() };
    },
  };
  const replication = createReplication(deps, get, large);

  return {
    ...replication,
    trees: refetchingTrees(refetch),
    put: async (request, placement, signal) => {
      const capture = await trees.capture(request, signal);
      return { ...capture, holders: await replication.keepCopies(capture.root, placement, signal) };
    },
    putRemotely: createPutRemotely(deps),
    get,
    getIndex,
    large,
    captureInSteps: createCaptureInSteps(deps, leases, large),
    checkpointHolders: (key) => leases.find(key, CHECKPOINT)?.holders ?? [],
    read: (ids, holders, signal) => exchange.read(ids, reachable(holders), signal),
    push: (...args) => exchange.push(...args),
    register: (user) => void users.push(user),
    ...collector,
    space,
    withRefetch: (...args) => withRefetch(refetch, ...args),
    inScratch: (names, work) => inScratch(deps.scratchDir, names, work),
    storedBytes: (ids, signal) => storedBytes(store, ids, signal),
    usage: (signal) => store.usage(signal),
    scrub: (...args) => store.scrub(...args),
  };
}
