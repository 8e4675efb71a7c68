import type { LogEvent } from '#ports/kept-logs.ts';
import type { Entry } from './batches.ts';

const NEWLINE = 10;
/** Output is joined into events of about this size. */
const EVENT_BYTES = 64 * 1024;

type Stream = 'stdout' | 'stderr';

/** Turns stored entries into events. It knows which streams are in the middle of a line. */
export class LineWriter {
  readonly #hasTimestamps: boolean;
  readonly #inLine = new Set<Stream>();

  constructor(hasTimestamps: boolean) {
    this.#hasTimestamps = hasTimestamps;
  }

  /** Ends unfinished lines first: what follows is not their continuation. */
  *mark(text: string): Generator<LogEvent> {
    for (const stream of this.#inLine) yield { stream, data: Uint8Array.of(NEWLINE) };
    this.#inLine.clear();
    yield { stream: 'mark', text };
  }

  /** Leaves out, and counts down, `skip.skipLines`. */
  *write(entries: readonly Entry[], skip: { skipLines: number }): Generator<LogEvent> {
    let parts: Uint8Array[] = [];
    let sizeBytes = 0;
    let current: Stream = 'stdout';
    function* flush(): Generator<LogEvent> {
      if (parts.length > 0) yield { stream: current, data: Buffer.concat(parts) };
      [parts, sizeBytes] = [[], 0];
    }
    for (const { stream, at, data } of entries) {
      if (stream !== current) yield* flush();
      if (stream === 'mark') {
        if (skip.skipLines === 0) yield* this.mark(Buffer.from(data).toString());
        continue;
      }
      current = stream;
      const timestamp = this.#hasTimestamps ? Buffer.from(`${new Date(at).toISOString()} `) : undefined;
      for (let start = 0, end = 0; start < data.length; start = end) {
        end = ((timestamp || skip.skipLines > 0) && data.indexOf(NEWLINE, start) + 1) || data.length;
        const isLineEnd = data[end - 1] === NEWLINE;
        if (skip.skipLines > 0) {
          skip.skipLines -= Number(isLineEnd);
          continue;
        }
        if (timestamp && !this.#inLine.has(stream)) parts.push(timestamp);
        parts.push(data.subarray(start, end));
        sizeBytes += end - start + (timestamp?.length ?? 0);
        if (isLineEnd) this.#inLine.delete(stream);
        else this.#inLine.add(stream);
        if (sizeBytes >= EVENT_BYTES) yield* flush();
      }
    }
    yield* flush();
  }
}
