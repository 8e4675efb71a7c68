import { hash } from 'node:crypto';
import { MessageChannel, type MessagePort, receiveMessageOnPort } from 'node:worker_threads';
import type { ChunkId } from '#model/backups.ts';
import { chunkIdOf } from '#model/chunk-id.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import { free } from '../chunks/free.ts';
import { derivedFrom } from '../chunks/key-ring.ts';
import { Sealing } from '../chunks/sealing.ts';
import { digestOf, PACKED_BYTES } from './contents.ts';
import type { Entry, Piece } from './index-reader.ts';

// Compares files with a snapshot whose content is only on other machines. A hash shows that most pieces are equal. Only a piece
// that it cannot confirm is fetched, so a comparison sends next to nothing.

const POLL_MS = 100;

/** The worker's end. Its port must be transferred. */
export interface ChunkInlet {
  readonly port: MessagePort;
  /** Raised when an answer has been posted. */
  readonly answers: Int32Array<SharedArrayBuffer>;
}

type Answer = { readonly stored: Uint8Array } | { readonly failure: string };

/** Runs `work` on the main thread's side, and answers the worker's requests with `fetch`, which gives a chunk's stored form. */
export async function withInlet<T>(
  fetch: (id: ChunkId) => Promise<Uint8Array>,
  work: (inlet: ChunkInlet) => Promise<T>,
): Promise<T> {
  const { port1, port2 } = new MessageChannel();
  const answers = new Int32Array(new SharedArrayBuffer(4));
  const reply = (answer: Answer): void => {
    port1.postMessage(answer);
    Atomics.add(answers, 0, 1);
    Atomics.notify(answers, 0);
  };
  port1.on('message', (id: ChunkId) => {
    fetch(id).then(
      (stored) => reply({ stored }),
      (error: unknown) => reply({ failure: toTaskOrgError(error).message }),
    );
  });
  return await work({ port: port2, answers }).finally(() => port1.close());
}

export class RemoteContent {
  readonly #inlet: ChunkInlet;
  readonly #local: ChunkFiles;
  readonly #guard: () => void;
  readonly #opener: Sealing;
  /** One for each data key, since a chunk keeps the key that it was made with. */
  readonly #sealings: () => readonly Sealing[];

  constructor(inlet: ChunkInlet, local: ChunkFiles, dataKeys: readonly Uint8Array[], guard: () => void) {
    this.#inlet = inlet;
    this.#local = local;
    this.#guard = guard;
    this.#opener = new Sealing(dataKeys);
    this.#sealings = derivedFrom(dataKeys, (keys) => keys.map((key) => new Sealing([new Uint8Array(key)])));
  }

  /** Whether a hash proves that `bytes` are that piece of the file. False proves nothing. */
  confirms(bytes: Uint8Array, { chunk, from }: Piece, { size, digestOrTarget }: Entry): boolean {
    if (size <= PACKED_BYTES) return bytes.length === size && Buffer.compare(digestOf(bytes), digestOrTarget) === 0;
    return from === 0 && this.#isChunk(bytes, chunk);
  }

  /** As in `ChunkFiles`. A chunk that is not here is recognised by its id. */
  matchesPiece(id: ChunkId, from: number, bytes: Uint8Array): boolean | undefined {
    const cached = this.#local.matchesPiece(id, from, bytes);
    return cached ?? ((from === 0 && !this.#local.exists(id) && this.#isChunk(bytes, id)) || undefined);
  }

  rememberPiece(id: ChunkId, from: number, bytes: Uint8Array): void {
    this.#local.rememberPiece(id, from, bytes);
  }

  #isChunk(bytes: Uint8Array, chunk: ChunkId | undefined): boolean {
    const hasId = (sealing: Sealing): boolean => {
      const stored = sealing.seal(bytes);
      const id = chunkIdOf(hash('sha256', stored, 'buffer'));
      free(stored);
      return id === chunk;
    };
    return this.#sealings().some(hasId);
  }

  /** Throws unreachable if no holder supplies the chunk. */
  load(id: ChunkId): Uint8Array {
    if (this.#local.exists(id)) return this.#local.load(id);
    const { port, answers } = this.#inlet;
    const before = Atomics.load(answers, 0);
    port.postMessage(id);
    while (Atomics.wait(answers, 0, before, POLL_MS) === 'timed-out') this.#guard();
    const answer = receiveMessageOnPort(port)?.message as Answer;
    if ('stored' in answer && chunkIdOf(hash('sha256', answer.stored, 'buffer')) === id)
      return this.#opener.open(answer.stored);
    const reason = 'failure' in answer ? answer.failure : 'it arrived damaged';
    throw new TaskOrgError('unreachable', `chunk ${id} of the backup could not be read: ${reason}`, {
      retryable: true,
    });
  }
}
