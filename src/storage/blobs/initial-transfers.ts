import type { DataSetId } from '../../model/backups.ts';
import type { NodeId } from '../../model/ids.ts';

/** Machines that are being brought data of which they have nothing yet: it may take long, and nobody is to begin it a second time. */
export class InitialTransfers {
  readonly #coming = new Set<string>();

  isComing(set: DataSetId, to: NodeId): boolean {
    return this.#coming.has(nameOf(set, to));
  }

  /** `to` is one while `work` goes on. */
  async bring<T>(set: DataSetId, to: NodeId, work: () => Promise<T>): Promise<T> {
    this.#coming.add(nameOf(set, to));
    try {
      return await work();
    } finally {
      this.#coming.delete(nameOf(set, to));
    }
  }
}

const nameOf = (set: DataSetId, to: NodeId): string => `${set} ${to}`;
