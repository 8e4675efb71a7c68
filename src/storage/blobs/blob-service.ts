import type { ChunkId } from '../../model/backups.ts';
import { toTaskOrgError } from '../../model/errors.ts';
import type { NodeId } from '../../model/ids.ts';
import { collectChunks } from './garbage-collection.ts';
import { createPutRemotely } from './put-remotely.ts';
import { refetchingTrees, setDamagedAside, withRefetch } from './refetch-damaged.ts';
import { createReplication } from './replicate.ts';
import { inScratch } from './scratch.ts';
import type { BlobDeps, BlobService, BlobUser } from './types.ts';

/** How many other machines are asked for chunks that a snapshot's holders lack. */
const MAX_OTHERS = 32;

export function createBlobService(deps: BlobDeps): BlobService {
  const { peer, store, trees, exchange, log } = deps;
  const users: BlobUser[] = [];
  const reachable = (ids: Iterable<NodeId>): NodeId[] =>
    [...new Set(ids)].filter((id) => id !== peer.self && peer.members().get(id)?.status === 'alive');

  const get: BlobService['get'] = async (blob, signal, onBytes) => {
    if ('chunks' in blob) {
      // Unlike `trees`, the readers of plain chunks do not fetch damaged ones again.
      if (!blob.isUnchecked) await setDamagedAside(store, blob.chunks, signal);
      return await exchange.fetch(blob.chunks, reachable(blob.holders), signal, onBytes);
    }
    const holders = reachable(blob.holders);
    try {
      return await exchange.fetch(blob.root, holders, signal, onBytes);
    } catch (error) {
      // A chunk that is damaged on every holder may also be part of another machine's backups.
      const others = reachable(peer.state().heldData.keys()).filter((id) => !holders.includes(id));
      if (toTaskOrgError(error).code !== 'not_found' || others.length === 0) throw error;
      return await exchange.fetch(blob.root, others.slice(0, MAX_OTHERS), signal, onBytes);
    }
  };
  const fetch = (root: ChunkId, signal: AbortSignal) =>
    get({ root, holders: users.flatMap((user) => user.holdersOf?.(root) ?? []) }, signal);
  const refetch = { store, trees, fetch, log };
  const replication = createReplication(deps, get);

  return {
    ...replication,
    trees: refetchingTrees(refetch),
    put: async (request, placement, signal) => {
      const capture = await trees.capture(request, signal);
      return { ...capture, holders: await replication.keepCopies(capture.root, placement, signal) };
    },
    putRemotely: createPutRemotely(deps),
    get,
    read: (ids, holders, signal) => exchange.read(ids, reachable(holders), signal),
    push: (...args) => exchange.push(...args),
    register: (user) => void users.push(user),
    inUse: () => users.some((user) => user.inUse()),
    collect: (signal) => collectChunks(deps, users, signal),
    withRefetch: (...args) => withRefetch(refetch, ...args),
    inScratch: (names, work) => inScratch(deps.scratchDir, names, work),
    usage: (signal) => store.usage(signal),
    scrub: (...args) => store.scrub(...args),
  };
}
