import { existsSync } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import { setTimeout as delay } from 'node:timers/promises';
import { StartSlots } from '#adapters/docker/start-slots.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { ChunkId } from '#model/backups.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import type { OnProgress } from '#model/progress.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { CaptureRequest } from '#ports/data-trees.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { BlobService, StoredSnapshot } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';
import type { KeptFiles } from '../core/outputs.ts';
import { COPIES } from '../core/repair.ts';
import { FILES_PART, INPUT_LIMITS } from '../model.ts';
import { openLargeFiles } from './large-files.ts';
import { removeTree } from './remove-tree.ts';
import { type SnapshotRecords, startRepair } from './repair.ts';
import { tasksDirectory } from './work-directory.ts';

/** The key of the scan cache. It is never read, because these snapshots have no predecessor. */
const SCAN_CACHE = 'job-files';
const HOLDER_POLL_MS = 500;
/** Progress is gossiped to all machines. */
const PROGRESS_MS = 2000;
/** Collection spares the chunks of shorter writes anyway. Waiting for those too would starve it while an array runs. */
const LONG_WRITE_MS = 5 * 60_000;

/** Directories that are stored as snapshots on two machines. Record a snapshot within five minutes of storing it. */
export interface Snapshots {
  /** One machine is enough only if the cluster has no other active one. Nothing may write to `dir` meanwhile. */
  store(dir: string, signal: AbortSignal, paths?: CaptureRequest['paths']): Promise<KeptFiles>;
  /** Stores the content of a tar archive, within `INPUT_LIMITS`. */
  storeArchive(archive: AsyncIterable<Uint8Array>, signal: AbortSignal): Promise<KeptFiles>;
  /** Makes it complete in the local store. Concurrent calls share one download. Waits while all holders are down. */
  fetch(snapshot: StoredSnapshot, signal: AbortSignal, onProgress?: OnProgress): Promise<void>;
  /** Fetches it first. `dir` must be empty or absent. */
  restore(snapshot: StoredSnapshot, dir: string, signal: AbortSignal, onProgress?: OnProgress): Promise<void>;
  /** Protects the snapshots of these records from collection, and replaces lost holders. Call it while services are created. */
  keep(records: SnapshotRecords): void;
  start(): void;
  stop(): Promise<void>;
}

export function createSnapshots(ctx: FeatureContext, blobs: AgentBlobs): Snapshots {
  const { peer } = ctx.driver;
  const kept: SnapshotRecords[] = [];
  const all = () => kept.flatMap((records) => [...records.list()]);
  const holdersOf = (root: ChunkId): NodeId[] => all().flatMap((one) => (one.root === root ? one.holders : []));
  const uploadSlots = new StartSlots(INPUT_LIMITS.concurrentUploads);
  const downloads = new Map<ChunkId, Download>();
  const writes = new Set<{ readonly since: number }>();
  /** The chunks that each upload has stored so far. Its client may stall, so it must not count as a write, which stops collection. */
  const uploading = new Set<ChunkId[]>();
  let unsubscribe = (): void => {};
  let repair: ReturnType<typeof startRepair> | undefined;

  blobs.register({
    // The directory outlasts the records and the agent, because the last job's chunks are collected after its record is gone.
    inUse: () => existsSync(tasksDirectory(ctx.dataDir)),
    isWriting: () => [...writes].some(({ since }) => ctx.clock.mono() - since > LONG_WRITE_MS),
    chunks: () => [...uploading].flat(),
    snapshots: async () => ({
      roots: new Set(all().map(({ root }) => root)),
      storedHere: new Set(all().flatMap(({ root, holders }) => (holders.includes(peer.self) ? root : []))),
    }),
    holdersOf,
  });

  const markInUse = () => mkdir(tasksDirectory(ctx.dataDir), { recursive: true, mode: 0o700 });

  function startOnFirstRecord(): void {
    if (repair !== undefined || all().length === 0) return;
    repair = startRepair(ctx, blobs, kept);
    markInUse().catch((error) => ctx.log.warn({ error: String(error) }, 'the directory for job files was not created'));
  }

  async function store(
    dir: string,
    signal: AbortSignal,
    what: Pick<CaptureRequest, 'paths' | 'stored'>,
  ): Promise<KeptFiles> {
    const write = { since: ctx.clock.mono() };
    writes.add(write);
    try {
      await markInUse();
      const request = { set: SCAN_CACHE, parts: [{ name: FILES_PART, path: dir }], previous: null, ...what };
      const { root, files, sizeBytes } = await blobs.trees.capture(request, signal);
      return { root, files, sizeBytes, holders: await replicate(ctx, blobs, root, signal) };
    } finally {
      writes.delete(write);
    }
  }

  async function storeArchive(archive: AsyncIterable<Uint8Array>, signal: AbortSignal): Promise<KeptFiles> {
    const { unpackUpload } = await import('./unpack-upload.ts');
    const release = await uploadSlots.acquire(signal);
    return await blobs
      .inScratch([], async (_, scratch) => {
        const dir = `${scratch}/${FILES_PART}`;
        await mkdir(dir);
        const chunks: ChunkId[] = [];
        uploading.add(chunks);
        try {
          await markInUse();
          const large = openLargeFiles(blobs.chunkOptions, (more) => chunks.push(...more), signal);
          return await store(dir, signal, { stored: await unpackUpload(archive, dir, large, signal) });
        } finally {
          uploading.delete(chunks);
          await removeTree(dir);
        }
      })
      .finally(release);
  }

  async function fetch(snapshot: StoredSnapshot, signal: AbortSignal, onProgress: OnProgress = () => {}) {
    const { root } = snapshot;
    const download =
      downloads.get(root) ?? startDownload(ctx, blobs, snapshot, () => [...snapshot.holders, ...holdersOf(root)]);
    downloads.set(root, download);
    const listener: OnProgress = (message) => onProgress(message);
    download.listeners.add(listener);
    try {
      await unlessAborted(download.done, signal);
    } finally {
      download.listeners.delete(listener);
      if (download.listeners.size === 0) {
        downloads.delete(root);
        download.cancel();
      }
    }
  }

  return {
    store: (dir, signal, paths) => store(dir, signal, { paths }),
    storeArchive,
    fetch,
    restore: async (snapshot, dir, signal, onProgress) => {
      await fetch(snapshot, signal, onProgress);
      await blobs.trees.restore(snapshot.root, [{ name: FILES_PART, path: dir }], signal);
    },
    keep: (records) => void kept.push(records),
    start: () => {
      unsubscribe = ctx.notices.subscribe(({ type }) => type === 'records-changed' && startOnFirstRecord());
      startOnFirstRecord();
    },
    stop: async () => {
      unsubscribe();
      await repair?.stop();
    },
  };
}

async function replicate({ driver: { peer } }: FeatureContext, blobs: BlobService, root: ChunkId, signal: AbortSignal) {
  let reason = 'none is reachable';
  try {
    const holders = await blobs.keepCopies(root, { key: root, copies: COPIES - 1 }, signal);
    const others = [...peer.state().peers.values()].filter(({ nodeId, witness }) => nodeId !== peer.self && !witness);
    if (holders.length >= COPIES || others.every(({ availability }) => availability !== 'active')) return holders;
  } catch (error) {
    signal.throwIfAborted();
    reason = toTaskOrgError(toTaskOrgError(error).cause ?? error).message;
  }
  throw new TaskOrgError('unreachable', `no second machine stored the files: ${reason}`, {
    retryable: true,
    hint: 'see task-org node ls',
  });
}

interface Download {
  readonly done: Promise<void>;
  readonly listeners: Set<OnProgress>;
  cancel(): void;
}

function startDownload(
  { driver: { peer }, clock, log }: FeatureContext,
  blobs: BlobService,
  { root, holders: knownHolders }: StoredSnapshot,
  currentHolders: () => readonly NodeId[],
): Download {
  const listeners = new Set<OnProgress>();
  const controller = new AbortController();
  const { signal } = controller;
  let [bytes, reportedAt] = [0, clock.mono()];
  const report = (message: string): void => {
    if (clock.mono() - reportedAt < PROGRESS_MS) return;
    reportedAt = clock.mono();
    for (const listener of listeners) listener(message);
  };

  async function run(): Promise<void> {
    // Looking up the current holders reads every record, which is too slow for each member of an array.
    for (let listed = knownHolders; ; listed = currentHolders()) {
      const holders = [...new Set(listed)].filter((id) => peer.state().peers.has(id));
      try {
        await blobs.get({ root, holders }, signal, (more) =>
          report(`fetching files, ${formatBytes((bytes += more))} so far`),
        );
        if (bytes > 0) log.info({ root, bytes }, 'job files were fetched');
        return;
      } catch (error) {
        const down = holders.filter((id) => id !== peer.self && peer.members().get(id)?.status !== 'alive');
        if (!hasCode(error, 'not_found') || down.length === 0) throw error;
        report(`waiting for the files, which are on ${down.map((id) => peerName(peer.state(), id)).join(' and ')}`);
        await delay(HOLDER_POLL_MS, undefined, { signal });
      }
    }
  }

  const done = run();
  done.catch(() => {}); // Nobody waits for a cancelled download.
  return { done, listeners, cancel: () => controller.abort() };
}
