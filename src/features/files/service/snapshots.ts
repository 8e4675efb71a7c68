import { MessageChannel } from 'node:worker_threads';
import { packError } from '../../../adapters/worker/messages.ts';
import { WorkerLink } from '../../../adapters/worker/worker-link.ts';
import { type BackupRecord, type ChunkId, newestBackup } from '../../../model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '../../../model/errors.ts';
import { findBackup, type SlotData } from '../../../services/api/views-data.ts';
import type { AgentBlobs } from '../../../storage/blobs/open-blobs.ts';
import { IDLE_MS } from '../../../storage/snapshots/threads.ts';
import type { OffsiteReader } from '../../offsite/service.ts';
import type { Call, FileMethods, Query, SnapshotRef } from '../tree/worker.ts';

const WORKER = new URL(import.meta.url.endsWith('.ts') ? '../tree/worker.ts' : './files-worker.js', import.meta.url);
const MAX_CALLS = 16;
const HEAP_MIB = 256;

export interface Snapshot extends SnapshotRef {
  fetch(ids: readonly ChunkId[], signal: AbortSignal): Promise<readonly Uint8Array[]>;
}

/** Finds the backups, branches and off-site snapshots of a data set, and has the worker thread read them. */
export class Snapshots {
  readonly #blobs: AgentBlobs;
  readonly #offsite: OffsiteReader;
  #worker: WorkerLink<FileMethods> | undefined;
  #calls = 0;

  constructor(blobs: AgentBlobs, offsite: OffsiteReader) {
    this.#blobs = blobs;
    this.#offsite = offsite;
  }

  of({ set }: SlotData, backup: Pick<BackupRecord, 'root' | 'at' | 'holders' | 'pinned'>): Snapshot {
    const { root, at, holders, pinned } = backup;
    const view = {
      id: root,
      kind: 'reason' in backup ? 'branch' : 'backup',
      at,
      newest: backup === newestBackup(set),
      ...(pinned && { pinned }),
    } as const;
    return { view, root, fetch: (ids, signal) => this.#blobs.read(ids, holders, signal) };
  }

  /** Without an id, the newest backup. Throws not_found. */
  async find(slot: SlotData, id: string | undefined, signal: AbortSignal): Promise<Snapshot> {
    if (!id?.includes('@')) return this.of(slot, findBackup(slot, id));
    const [target = '', time = ''] = id.split('@');
    const all = await this.#atTarget(slot, target, signal);
    const found = all.find(({ view }) => view.id === `${target}@${time}`);
    if (found !== undefined) return found;
    throw new TaskOrgError(
      'not_found',
      `${slot.id} has no off-site snapshot ${id}`,
      all[0] && { hint: `the newest is ${all[0].view.id}` },
    );
  }

  /** The backups, the branches, then each target's snapshots, each group newest first. */
  async all(
    slot: SlotData,
    withOffsite: boolean | undefined,
    signal: AbortSignal,
  ): Promise<{ all: Snapshot[]; warnings: string[] }> {
    const { backups = [], branches = [] } = slot.set ?? {};
    const all = [...branches, ...backups].reverse().map((one) => this.of(slot, one));
    const warnings: string[] = [];
    const skip = (error: unknown): Snapshot[] => {
      warnings.push(toTaskOrgError(error).message);
      return [];
    };
    for (const target of withOffsite ? this.#offsite.targets() : [])
      all.push(...(await this.#atTarget(slot, target, signal).catch(skip)));
    return { all, warnings };
  }

  async call<K extends Exclude<keyof FileMethods, 'contents'>>(
    method: K,
    snapshots: readonly Snapshot[],
    query: Query,
    signal: AbortSignal,
  ) {
    const { worker, call, end } = this.#begin(snapshots, query, signal);
    return await worker.call(method, call as never, signal, [call.port]).finally(end);
  }

  /** The caller aborts `signal` when it is done. */
  contents(snapshot: Snapshot, path: string, signal: AbortSignal) {
    const { worker, call, end } = this.#begin([snapshot], { path }, signal);
    const items = worker.stream('contents', call, signal, [call.port]);
    signal.addEventListener('abort', () => void items.return().finally(end));
    return items;
  }

  async close(): Promise<void> {
    await this.#worker?.close();
  }

  async #atTarget({ id }: SlotData, target: string, signal: AbortSignal): Promise<Snapshot[]> {
    return (await this.#offsite.snapshots(target, id, signal)).map(({ at, root, dataKeys }) => ({
      view: { id: `${target}@${new Date(at).toISOString()}`, kind: 'offsite', at, newest: false },
      root,
      dataKeys,
      fetch: (ids, until) => this.#offsite.chunks(target, ids, until),
    }));
  }

  #begin(snapshots: readonly Snapshot[], query: Query, signal: AbortSignal) {
    signal.throwIfAborted();
    if (this.#calls >= MAX_CALLS)
      throw new TaskOrgError('busy', `this peer reads ${MAX_CALLS} backups already; try again`, { retryable: true });
    this.#calls++;
    this.#worker ??= new WorkerLink(
      { role: 'files', options: this.#blobs.chunkOptions, heapMib: HEAP_MIB },
      WORKER,
      IDLE_MS,
    );
    const { port1, port2 } = new MessageChannel();
    port1.on('message', ({ index, ids }: { index: number; ids: ChunkId[] }) =>
      snapshots[index]?.fetch(ids, signal).then(
        (chunks) => port1.postMessage({ chunks }),
        (error: unknown) => port1.postMessage({ error: packError(toTaskOrgError(error)) }),
      ),
    );
    const call: Call = { ...query, snapshots: snapshots.map(({ fetch: _, ...one }) => one), port: port2 };
    const end = (): void => {
      this.#calls--;
      port1.close();
    };
    return { worker: this.#worker, call, end };
  }
}
