import { backupsFirst } from '#core/backup/repair.ts';
import { type BackupRecord, newestBackup } from '#model/backups.ts';
import { keptForOf } from '#model/kept-backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { SnapshotView } from '#model/snapshot-paths.ts';
import { findBackup, type SlotData } from '#services/api/views-data.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { SnapshotPaths, SnapshotSource } from '#storage/paths/snapshot-paths.ts';
import type { OffsiteReader } from '#features/data/offsite/service.ts';

export interface Snapshot extends SnapshotSource {
  readonly view: SnapshotView;
}

/** Finds the backups, branches and off-site snapshots of a data set. */
export class Snapshots {
  readonly #paths: SnapshotPaths;
  readonly #offsite: OffsiteReader;
  readonly call: SnapshotPaths['call'];
  readonly contents: SnapshotPaths['contents'];

  constructor({ paths }: AgentBlobs, offsite: OffsiteReader) {
    this.#paths = paths;
    this.#offsite = offsite;
    this.call = paths.call.bind(paths);
    this.contents = paths.contents.bind(paths);
  }

  of(
    { set }: SlotData,
    backup: Pick<BackupRecord, 'root' | 'at' | 'spanMs' | 'holders' | 'pinned' | 'restoredAt'>,
  ): Snapshot {
    const { root, at, spanMs, pinned, restoredAt } = backup;
    const view = {
      id: root,
      kind: 'reason' in backup ? 'branch' : 'backup',
      at,
      ...(spanMs !== undefined && { spanMs }),
      newest: backup === newestBackup(set),
      ...(pinned && { pinned: true }),
      ...keptForOf(pinned),
      ...(restoredAt !== undefined && { restoredAt }),
      ...(set?.branches.some((one) => one.root === root && one.isUndoPoint) && { isUndoPoint: true }),
    } as const;
    return { view, ...this.#paths.of(backup) };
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
    const all = (slot.set ? backupsFirst(slot.set) : []).map((one) => this.of(slot, one));
    const warnings: string[] = [];
    const skip = (error: unknown): Snapshot[] => {
      warnings.push(toTaskOrgError(error).message);
      return [];
    };
    for (const target of withOffsite ? this.#offsite.targets() : [])
      all.push(...(await this.#atTarget(slot, target, signal).catch(skip)));
    return { all, warnings };
  }

  async #atTarget({ id }: SlotData, target: string, signal: AbortSignal): Promise<Snapshot[]> {
    return (await this.#offsite.snapshots(target, id, signal)).map(({ at, root, dataKeys }) => ({
      view: { id: `${target}@${new Date(at).toISOString()}`, kind: 'offsite', at, newest: false },
      root,
      dataKeys,
      fetch: (ids, until) => this.#offsite.chunks(target, ids, until),
    }));
  }
}
