import { setTimeout as delay } from 'node:timers/promises';
import { MAX_DAMAGED } from '../core/repair.ts';
import type { DamageView } from './control.ts';
import { damagedAmong } from './copy-checks.ts';
import { piecesOf } from './copy-image.ts';
import type { PrimaryRunner } from './primary-runner.ts';

// Follows up on damage to a primary's own copy: reads all of it, because damage seldom comes alone, and finds the files that are affected.

/** The lost pieces that are read again in one tick, in case they have been overwritten, and that are looked up in the file system. */
const SAMPLE_PIECES = 32;
const PAUSE_MS = 1000;

export class DamageWatch {
  readonly #runner: PrimaryRunner;
  /** The runner's count of damaged pieces when the copy was last read in full. */
  #checkedAt: number;
  #isChecking = false;
  #ticks = 0;
  #lost: DamageView['lost'];
  #located = '';
  #isLocating = false;

  /** `isSuspect`: an earlier primary has reported damage. */
  constructor(runner: PrimaryRunner, isSuspect: boolean) {
    this.#runner = runner;
    this.#checkedAt = isSuspect ? -1 : 0;
  }

  /** Undefined while it is too early to say. */
  view(): DamageView | undefined {
    const { state, foundPieces } = this.#runner;
    if (this.#lost === undefined && (state.lost.size > 0 || !state.isOpen)) return undefined;
    const isSuspect = foundPieces !== this.#checkedAt || state.repairing.size > 0;
    const suspects = state.record.inSync.filter((node) =>
      node === state.local.node ? isSuspect : state.suspects.has(node),
    );
    return { suspects, lost: this.#lost };
  }

  /** `filesAt` is undefined until the file system is mounted. */
  tick(filesAt: ((blocks: readonly number[]) => Promise<string[]>) | undefined): void {
    const runner = this.#runner;
    const { lost, isOpen } = runner.state;
    if (isOpen && !this.#isChecking && runner.foundPieces !== this.#checkedAt) void this.#checkAll();
    if (lost.size === 0) [this.#lost, this.#located] = [undefined, ''];
    if (lost.size === 0 || this.#isLocating) return;
    const pieces = [...lost];
    const from = (this.#ticks++ * SAMPLE_PIECES) % pieces.length;
    for (const piece of pieces.slice(from, from + SAMPLE_PIECES)) runner.check(piece);
    const key = `${lost.size} ${pieces[0]} ${filesAt === undefined}`;
    if (key === this.#located || (filesAt === undefined && !runner.isHoldingRead)) return;
    const blocks = pieces.slice(0, SAMPLE_PIECES).flatMap((piece) => runner.check(piece));
    this.#isLocating = true;
    void (filesAt?.(blocks).catch(() => []) ?? Promise.resolve([])).then((files) => {
      this.#lost = { pieces: pieces.length, files, preventsMount: filesAt === undefined };
      [this.#located, this.#isLocating] = [key, false];
    });
  }

  async #checkAll(): Promise<void> {
    const runner = this.#runner;
    const { marks, lost } = runner.state;
    this.#isChecking = true;
    try {
      for await (const piece of damagedAmong((into, at) => runner.readChecked(into, at), piecesOf(marks.keys()))) {
        await runner.repair(piece);
        while (lost.size >= MAX_DAMAGED && !runner.isClosed) await delay(PAUSE_MS);
      }
      this.#checkedAt = runner.foundPieces;
      this.#isChecking = false;
    } catch {
      // The volume has been closed, or its copy has failed as a whole.
    }
  }
}
