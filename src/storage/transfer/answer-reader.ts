import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { decodeChunk } from '#driver/chunk-frames.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';

const LENGTH_BYTES = 4;

/** Parses answers from arbitrarily split input. All frames are assembled in one buffer, so there is no garbage to collect. */
export class AnswerReader {
  /** The chunk's bytes are valid only during the callback. */
  readonly #onChunk: (chunk: StoredBytes) => void;
  /** Called at the end of each answer. */
  readonly #onEnd: () => void;
  /** Holds the current frame's length, then its body. */
  readonly #frame = Buffer.allocUnsafeSlow(LIMITS.rpcFrameBytes);
  #wanted = LENGTH_BYTES;
  #filled = 0;
  #isBody = false;

  constructor({ onChunk, onEnd }: { readonly onChunk: (chunk: StoredBytes) => void; readonly onEnd: () => void }) {
    this.#onChunk = onChunk;
    this.#onEnd = onEnd;
  }

  /** Throws too_large or the error of `onChunk`. The reader must not be used after that. */
  read(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length;) {
      const part = bytes.subarray(at, at + this.#wanted - this.#filled);
      this.#frame.set(part, this.#filled);
      this.#filled += part.length;
      at += part.length;
      if (this.#filled < this.#wanted) return;
      this.#filled = 0;
      if (this.#isBody) this.#endBody();
      else this.#beginBody(this.#frame.readUInt32BE(0));
    }
  }

  #beginBody(length: number): void {
    if (length > this.#frame.length)
      throw new TaskOrgError('too_large', 'received a frame that is larger than any chunk');
    if (length === 0) return this.#onEnd();
    this.#isBody = true;
    this.#wanted = length;
  }

  #endBody(): void {
    const body = this.#frame.subarray(0, this.#wanted);
    this.#isBody = false;
    this.#wanted = LENGTH_BYTES;
    this.#onChunk(decodeChunk(body));
  }
}
