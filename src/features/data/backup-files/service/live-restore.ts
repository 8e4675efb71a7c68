import { join } from 'node:path';
import { encode } from '@ipld/dag-cbor';
import { type Static, Type } from 'typebox';
import { newestBackup } from '#model/backups.ts';
import { readMessage } from '#model/cbor.ts';
import { partOf } from '#model/data-paths.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { LIMITS } from '#model/limits.ts';
import { checker, DataSetIdSchema } from '#model/record-schemas.ts';
import { Difference } from '#model/snapshot-paths.ts';
import type { ApiContext } from '#services/api/context.ts';
import { expectRoomToAdd } from '#services/api/restore-plan.ts';
import { findSlot, type SlotData } from '#services/api/views-data.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import { SnapshotPaths } from '#storage/paths/snapshot-paths.ts';
import type { BackupService, RunningPart } from '#features/data/backup/service.ts';
import type { FeatureContext } from '#features/context.ts';
import { RestoreActivity } from './activity.ts';
import type { Snapshots } from './snapshots.ts';

// Adds missing entries to the data of a running task, on the machine that runs it. README.md has the steps.

export const METHOD_ADD_MISSING = 'files.add-missing';
const NEVER = new AbortController().signal;

const Request = Type.Object({
  set: DataSetIdSchema,
  path: Type.String(),
  backup: Type.String(),
  dryRun: Type.Boolean(),
});
type Request = Static<typeof Request>;
const Found = Type.Object({
  added: Type.Number(),
  bytes: Type.Number(),
  items: Type.Array(Difference),
  kept: Type.Array(Type.String()),
  exists: Type.Boolean(),
  isUnsure: Type.Boolean(),
});
export type Found = Static<typeof Found>;
const checkRequest = checker(Request);
const checkAnswer = checker(Type.Object({ found: Type.Optional(Found) }));

export class LiveRestores {
  readonly started = Promise.withResolvers<ApiContext>();
  readonly activity: RestoreActivity;
  readonly #ctx: FeatureContext;
  readonly #blobs: AgentBlobs;
  readonly #snapshots: Snapshots;
  readonly #backup: Pick<BackupService, 'withRunningPart'>;
  /** A thread of its own, because a volume that waits for its copies must not block the listings of other data. */
  readonly #paths: SnapshotPaths;

  constructor(ctx: FeatureContext, blobs: AgentBlobs, snapshots: Snapshots, backup: BackupService) {
    this.activity = new RestoreActivity(ctx);
    this.#ctx = ctx;
    this.#blobs = blobs;
    this.#snapshots = snapshots;
    this.#backup = backup;
    this.#paths = new SnapshotPaths(blobs, blobs.chunkOptions);
  }

  /** Asks the machine that runs the slot. Undefined, with nothing changed, if the path needs a restore with a restart. */
  async ask(
    { id: set, task, slot }: SlotData,
    what: Omit<Request, 'set'>,
    signal: AbortSignal,
  ): Promise<Found | undefined> {
    const { driver, transport } = this.#ctx;
    const state = task?.slots[slot]?.state;
    if (state?.kind !== 'assigned') return undefined;
    const [payload, options] = [encode({ set, ...what }), { timeoutMs: LIMITS.dataWorkMs, signal }];
    const answer = await (state.node === driver.peer.self
      ? this.answer(payload, signal)
      : transport.request(state.node, METHOD_ADD_MISSING, payload, options));
    return readMessage(answer, checkAnswer, 'the result of a restore', LIMITS.rpcFrameBytes).found;
  }

  async answer(payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> {
    const found = await this.#addHere(readMessage(payload, checkRequest, 'a restore', LIMITS.rpcFrameBytes), signal);
    return encode(found ? { found } : {});
  }

  close(): Promise<void> {
    return this.#paths.close();
  }

  #addHere({ set, path, backup, dryRun }: Request, outer: AbortSignal): Promise<Found | undefined> {
    const name = partOf(path);
    const { steps } = this.activity;
    const add = async ({ directory, stage, signal, confirm }: RunningPart): Promise<Found | undefined> => {
      steps.set(set, () => 'looking for what is missing');
      const api = await this.started.promise;
      const slot = findSlot(this.#ctx.driver.peer, set);
      const source = await this.#snapshots.find(slot, backup, signal);
      const both = [source, this.#paths.of(newestBackup(slot.set))];
      const query = { path, live: { directory, atMs: source.view.at } };
      const planned = await this.#paths.call('missing', both, query, signal);
      if (planned.touchesDatabase) return undefined;
      if (dryRun || planned.added === 0) return planned;
      await expectRoomToAdd(api, set, planned.bytes, planned.added);
      let fetchedBytes = 0;
      steps.set(set, () => `fetching the backup's data: ${formatBytes(fetchedBytes)} so far`);
      const onFetched = (bytes: number): void => void (fetchedBytes += bytes);
      const { root, missing } = await this.#paths.call('extractMissing', both, query, signal, onFetched);
      if (missing.touchesDatabase) return undefined;
      if (missing.added === 0) return missing;
      // The chunks may have taken space on the same disk.
      await expectRoomToAdd(api, set, missing.bytes, missing.added);
      const staged = join(await stage(), 'tree');
      const onStart = (share: () => number): void =>
        void steps.set(set, () => `writing ${formatBytes(missing.bytes)}: ${Math.floor(100 * share())} %`);
      const parts = [{ name, path: staged }];
      await this.#blobs.trees.restore(root, parts, signal, { background: true, cachesHashes: true, onStart });
      steps.set(set, () => 'checking what was written');
      const { mismatch } = await this.#blobs.trees.repair(root, parts, { keepEdits: true, background: false }, signal);
      if (mismatch !== '')
        throw new TaskOrgError('refused', `nothing was changed: after it was written, ${mismatch}`, {
          hint: 'check the disk',
        });
      steps.set(set, () => 'moving the files into place');
      await confirm();
      signal.throwIfAborted();
      const { left, taken } = await this.#paths.call('moveIn', [], { ...query, path: staged }, NEVER);
      // If the slot has moved meanwhile, its new machine may lack the files.
      await confirm();
      this.activity.noteRestored(set, { path, backup: source.view.id });
      const kept = taken.map((one) => `${name}/${one}`);
      const items = missing.items.filter((one) => !kept.includes(one.path));
      return { ...missing, added: Math.max(0, missing.added - left), items, kept: [...kept, ...missing.kept] };
    };
    return this.#backup.withRunningPart(set, name, outer, (part) => add(part).finally(() => steps.delete(set)));
  }
}
