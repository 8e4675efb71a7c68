import { existsSync } from 'node:fs';
import type { DataSetId } from '#model/backups.ts';
import { type CopyHeader, EMPTY_HEADER, FIRST_HEADER, isPromotable } from '../core/copy.ts';
import type { OpenRequest, ServerCalls, CopyIntegrity } from './control.ts';
import { areIntact, hasDamageIn, resetCopy } from './copy-checks.ts';
import { CopyFiles, type CopyMemory } from './copy-files.ts';
import { piecesOf } from './copy-image.ts';
import {
  copyDir,
  createCopyDir,
  DamagedCopy,
  damageOf,
  describeCopy,
  LATEST_DAMAGED,
  ROLLED_BACK,
  renameCopyDir,
} from './copy-layout.ts';
import { type InterruptedMount, lacksLatestWrites } from './latest-writes.ts';
import { Prefetch } from './prefetch.ts';

/** Opens this machine's copies once they have proved intact. Nobody else may have the copy open. */
export class CopyOpener {
  readonly #dataDir: string;
  readonly #memory = new Map<string, CopyMemory>();

  constructor(dataDir: string) {
    this.#dataDir = dataDir;
  }

  /** Replaces a missing copy, and resets a damaged one. */
  async toFollow(set: DataSetId, id: string, onDamage: (damage: string) => void): Promise<CopyFiles> {
    const dir = copyDir(this.#dataDir, id);
    if (!existsSync(dir)) await this.#create(set, id, EMPTY_HEADER);
    const open = (): Promise<CopyFiles> => this.#open(set, id, (files) => files.beginWriting());
    return await open().catch(async (error: unknown) => {
      const damage = damageOf(error);
      if (damage === undefined) throw error;
      onDamage(damage);
      this.#memory.delete(id);
      await resetCopy(dir, set, damage);
      return await open();
    });
  }

  /** Rejects with an error for `damageOf` if the copy must not be used. `interrupted` is given if a killed server's mount continues. */
  async asPrimary({ set, id, mode, record }: OpenRequest, interrupted?: InterruptedMount): Promise<CopyFiles> {
    if (mode === 'create') await this.#create(set, id, FIRST_HEADER);
    return await this.#open(set, id, async (files) => {
      requireComplete(files, record.checkpoint);
      // The old primary may lack these versions, so that it could not repair them later. It is still a member, and has all that counts.
      if (record.inSync.length > 1 && !(await areIntact(files))) throw new DamagedCopy(LATEST_DAMAGED);
      await files.beginWriting();
      if (interrupted === undefined) return;
      const uncertain = files.image.uncertainPieces();
      files.image.resolveInterrupted(interrupted.unanswered);
      if (record.inSync.length <= 1) return;
      // Their checksums are not proved. If those were the damaged part, a resync would ruin the other copies.
      if (await hasDamageIn(files, uncertain)) throw new DamagedCopy(LATEST_DAMAGED);
      if (await lacksLatestWrites(files.image, files.header.term, interrupted)) throw new DamagedCopy(ROLLED_BACK);
    });
  }

  async inspect({ set, id, checkpoint, readsAll }: Parameters<ServerCalls['inspect']>[0]): Promise<CopyIntegrity> {
    const check = async (files: CopyFiles): Promise<void> => {
      requireComplete(files, checkpoint);
      const certain = readsAll ? piecesOf(files.marks.keys()).filter((piece) => !files.image.isUncertain(piece)) : [];
      if (await hasDamageIn(files, certain)) throw new DamagedCopy('some of its blocks fail their checksums');
    };
    try {
      (await this.#open(set, id, check)).close();
      return {};
    } catch (error) {
      const damage = damageOf(error);
      if (damage === undefined) throw error;
      return { damage };
    }
  }

  /** Unlike the other methods, it may be called while the copy is open. */
  async prefetch(id: string): Promise<void> {
    const memory = this.#memory.get(id);
    if (memory === undefined) return;
    const prefetch = new Prefetch();
    memory.prefetch = prefetch;
    await prefetch.run(copyDir(this.#dataDir, id), () => memory.prefetch === prefetch);
  }

  async rename(from: string, to: string): Promise<void> {
    this.#memory.delete(from);
    await renameCopyDir(copyDir(this.#dataDir, from), copyDir(this.#dataDir, to));
  }

  async #create(set: DataSetId, id: string, header: CopyHeader): Promise<void> {
    this.#memory.delete(id);
    await createCopyDir(copyDir(this.#dataDir, id), set, header);
  }

  async #open(set: DataSetId, id: string, prepare: (files: CopyFiles) => Promise<void>): Promise<CopyFiles> {
    const dir = copyDir(this.#dataDir, id);
    if (!existsSync(dir)) throw new DamagedCopy('it is missing from the disk');
    await describeCopy(dir, set);
    const memory = this.#memory.get(id) ?? { sequence: 0, recent: [] };
    this.#memory.set(id, memory);
    const files = await CopyFiles.open(dir, memory);
    try {
      await prepare(files);
    } catch (error) {
      if (error instanceof DamagedCopy && files.header.checkpoint > 0) files.markDamaged(error);
      files.close();
      throw error;
    }
    return files;
  }
}

function requireComplete({ header }: CopyFiles, checkpoint: number): void {
  if (!isPromotable(header, checkpoint))
    throw new DamagedCopy(header.checkpoint > 0 ? ROLLED_BACK : 'it is incomplete');
}
