import { TaskOrgError } from '#model/errors.ts';
import { splitFrames } from '#model/framing.ts';
import { encodeFrame, errorOfFrame, FRAME } from '#services/remote/stream-frames.ts';

const MAX_MESSAGE_BYTES = 2 * 1024 * 1024;

interface Duplex {
  readonly source: AsyncIterable<Uint8Array>;
  write(bytes: Uint8Array): unknown;
}

/** The messages between the two machines of a transfer, which take turns. An error frame ends the exchange. */
export class Link {
  readonly #frames: ReturnType<typeof splitFrames>;
  readonly #stream: Duplex;

  constructor(stream: Duplex) {
    this.#frames = splitFrames(stream.source, { prefixBytes: 1, maxBodyBytes: MAX_MESSAGE_BYTES });
    this.#stream = stream;
  }

  /** Sends `message`, if there is one, and returns the next message of the other machine. */
  async exchange(message?: Uint8Array | string): Promise<Uint8Array> {
    const lost = (cause?: unknown): never => {
      throw new TaskOrgError('unreachable', 'the connection to the other machine of the transfer has ended', { cause });
    };
    if (message !== undefined)
      await Promise.resolve(this.#stream.write(encodeFrame(FRAME.stdout, message))).catch(lost);
    const { prefix, body } = (await this.#frames.next().catch(lost)).value ?? lost();
    if (prefix[0] === FRAME.error) throw errorOfFrame(body);
    return body;
  }
}
