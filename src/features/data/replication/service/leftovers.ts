import { existsSync } from 'node:fs';
import { mkdir, realpath, stat, truncate, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { ownerOf } from '#core/state/apply-data.ts';
import {
  activeVolume,
  discardedVolumes,
  replicatedVolumes,
  type VolumeRecord,
} from '#core/state/replicated-volumes.ts';
import { isTrashedVolume } from '#core/state/trash.ts';
import type { DataSetId } from '#model/backups.ts';
import type { TaskOrgError } from '#model/errors.ts';
import { DEFAULT_REPLICATION } from '#model/task-replication.ts';
import { BLOCK_BYTES } from '../core/messages.ts';
import { DATA_NAME } from '../server/control.ts';
import { copyDir, DAMAGE_FILE, listCopies, readHeader } from '../server/copy-layout.ts';
import * as ext4 from '../server/file-system.ts';
import type { ReplicationContext } from './context.ts';

// Frees the space of copies and directories that are no longer needed. Each deletion needs positive evidence in current records.

/** A copy that has been replaced is kept this long, because it would need only a short resync. */
const SURPLUS_MS = 600_000;
/** Delay after an attempt to save a copy has failed, because each one checks the whole file system. */
const RETRY_MS = 600_000;
const VERIFIED_FILE = 'verified';

export class Leftovers {
  /** By copy: why it can be neither used nor deleted. */
  readonly problems = new Map<string, string>();
  readonly #ctx: ReplicationContext;
  readonly #surplusSince = new Map<string, { readonly at: number; readonly writtenAt: number | undefined }>();
  readonly #retryAt = new Map<string, number>();

  constructor(ctx: ReplicationContext) {
    this.#ctx = ctx;
  }

  async run(): Promise<void> {
    const { dataDir, driver, clock, log, link, data, prepared, closing } = this.#ctx;
    // Listed first: the records that follow then know every volume in the list.
    const copies = await listCopies(dataDir);
    const before = [...this.problems.values()].join();
    for (const id of this.problems.keys()) if (!copies.some((copy) => copy.id === id)) this.problems.delete(id);
    if (copies.length > 0 && !(await driver.readCurrent()).ok) return;
    for (const { id, set } of copies) {
      if (closing.aborted || clock.mono() < (this.#retryAt.get(id) ?? 0)) continue;
      try {
        if (await this.#mayDelete(id, set)) await link.call('remove', { id });
        this.problems.delete(id);
      } catch (error) {
        const { message, retryable, code } = error as Partial<TaskOrgError> & Error;
        if (retryable && code !== 'not_found') continue;
        log.warn({ set, id, error: message }, 'an abandoned copy of a replicated volume is kept');
        this.problems.set(
          id,
          `${copyDir(dataDir, id)} holds abandoned data of ${set ?? 'an unknown task'}: ${message}`.slice(0, 500),
        );
        this.#retryAt.set(id, clock.mono() + RETRY_MS);
      }
    }
    if ([...this.problems.values()].join() !== before) this.#ctx.onHostChanged();
    for (const { set } of link.mounts)
      if (!prepared.has(set) && (activeVolume(driver.peer.state(), set)?.inSync.length ?? 0) > 1)
        await data.removeDirectories(set, closing);
  }

  async #mayDelete(id: string, described: DataSetId | undefined): Promise<boolean> {
    const { driver, mounter, link, dataDir, clock } = this.#ctx;
    const state = driver.peer.state();
    if (discardedVolumes.get(state, id) !== undefined) return true;
    if (isTrashedVolume(state, id)) return false;
    const [set = described] = [...replicatedVolumes.all(state)].flatMap(([key, one]) =>
      one.id === id ? [key as DataSetId] : [],
    );
    if (set === undefined) throw new Error('its description cannot be read');
    const volume = mounter.recordOf(set);
    if (volume?.id === id) {
      if (!this.#isSurplus(set, volume)) {
        this.#surplusSince.delete(id);
        return false;
      }
      // The target of a move is surplus during its whole resync, which keeps writing the header.
      const writtenAt = (await stat(join(copyDir(dataDir, id), 'header')).catch(() => undefined))?.mtimeMs;
      const known = this.#surplusSince.get(id);
      if (known !== undefined && known.writtenAt === writtenAt) return clock.mono() - known.at > SURPLUS_MS;
      this.#surplusSince.set(id, { at: clock.mono(), writtenAt });
      return false;
    }
    const isToBeRenamed = volume?.parent === id && volume.primary === driver.peer.self && volume.checkpoint === 0;
    if (
      isToBeRenamed ||
      (volume !== undefined && volume.active === undefined) ||
      link.mounts.some((mount) => mount.id === id)
    )
      return false;
    await link.call('seize', { id });
    const dir = copyDir(dataDir, id);
    // It never had all blocks, so it is no file system.
    if ((await readHeader(dir))?.checkpoint === 0 && !existsSync(join(dir, DAMAGE_FILE))) return true;
    if (!existsSync(join(dir, 'image'))) return true;
    await this.#saveAsBranch(set, id, await realpath(dir));
    return true;
  }

  /** Enough other copies are in sync, on machines that are alive, and none of them needs a block of this one. */
  #isSurplus(set: DataSetId, { inSync, epochId, active, damage }: VolumeRecord): boolean {
    const view = this.#ctx.driver.clusterView();
    const { copies } = ownerOf(view.state, set)?.task.spec.replication ?? DEFAULT_REPLICATION;
    if (active === undefined || epochId !== view.state.cluster?.epochId || inSync.includes(this.#ctx.driver.peer.self))
      return false;
    if (damage !== undefined) return false;
    return inSync.filter((node) => view.isAlive(node)).length >= copies;
  }

  async #saveAsBranch(set: DataSetId, id: string, dir: string): Promise<void> {
    const [image, mountPoint] = [join(dir, 'image'), join(dir, 'mount')];
    if (!ext4.mountsBelow(dir).has(mountPoint)) {
      // e2fsck writes past the checksums, so they are checked only before its first run.
      if (!existsSync(join(dir, VERIFIED_FILE))) {
        const { damage, isInUse } = await this.#ctx.link.call('inspect', { set, id, checkpoint: 0, readsAll: true });
        if (isInUse) throw new Error('it is in use');
        if (damage !== undefined) throw new Error(`it is not saved as a branch, because it is damaged: ${damage}`);
        await writeFile(join(dir, VERIFIED_FILE), '', { flush: true });
      }
      // An image ends with its last written block, which e2fsck takes for damage.
      await truncate(image, Math.max((await stat(image)).size, (await ext4.layoutOf(image)).blocks * BLOCK_BYTES));
      await ext4.check(image, dir, true);
      await mkdir(mountPoint, { recursive: true });
      await ext4.run('mount', ['-t', 'ext4', '-o', 'loop,ro', image, mountPoint]);
    }
    try {
      await this.#ctx.data.saveAsBranch(set, join(mountPoint, DATA_NAME), this.#ctx.closing);
    } finally {
      await ext4.unmount(mountPoint, true);
    }
  }
}
