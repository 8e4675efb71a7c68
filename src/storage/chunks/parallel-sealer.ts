import { hash } from 'node:crypto';
import { availableParallelism } from 'node:os';
import { Worker } from 'node:worker_threads';
import { DIGEST_BYTES } from '../../model/chunk-id.ts';
import { LIMITS } from '../../model/limits.ts';
import { dataWorkerFile, type WorkerStart } from '../../adapters/worker/data-worker-file.ts';
import { free } from './free.ts';
import { STORED_BYTES, Sealing } from './sealing.ts';

// A second thread that seals chunks while the first one reads, cuts and seals too. Both are synchronous: they meet in shared memory,
// where each place holds one chunk. Whoever is free takes the next; neither waits for the other before the end.

/** So many bytes a thread seals alone, a quarter of a second: then much is to be stored, as in a first backup, and a helper pays. */
const ALONE_BYTES = 24 * 1024 * 1024;
/** One in work, the others waiting: the first thread may read for the time of two. */
const PLACES = 4;
/** What one chunk never takes. A helper that died is no longer waited for. */
const PATIENCE_MS = 10_000;

const FREE = 0;
const FILLED = 1;
const IN_WORK = 2;
const SEALED = 3;
const FAILED = 4;

interface Place {
  /** Where its state stands among the numbers. */
  readonly state: number;
  readonly plainLength: number;
  readonly sealedLength: number;
  readonly plain: Uint8Array;
  readonly sealed: Uint8Array;
  readonly digest: Uint8Array;
}

/** Raised with each chunk, so that the helper sees that something came while it looked. */
const NEWS = 0;
const IS_OVER = 1;
const NUMBERS = 2 + 3 * PLACES;
const PLACE_BYTES = LIMITS.chunkBytes + STORED_BYTES + DIGEST_BYTES;

const newMemory = (): SharedArrayBuffer => new SharedArrayBuffer(4 * NUMBERS + PLACES * PLACE_BYTES);

function placesIn(memory: SharedArrayBuffer): readonly Place[] {
  return Array.from({ length: PLACES }, (_, i) => {
    const at = 4 * NUMBERS + i * PLACE_BYTES;
    return {
      state: 2 + 3 * i,
      plainLength: 3 + 3 * i,
      sealedLength: 4 + 3 * i,
      plain: new Uint8Array(memory, at, LIMITS.chunkBytes),
      sealed: new Uint8Array(memory, at + LIMITS.chunkBytes, STORED_BYTES),
      digest: new Uint8Array(memory, at + LIMITS.chunkBytes + STORED_BYTES, DIGEST_BYTES),
    };
  });
}

export interface SealingJob {
  readonly memory: SharedArrayBuffer;
  readonly dataKeys: readonly Uint8Array[];
}

/** The helper's side: returns when it is over. */
export function sealForAnother({ memory, dataKeys }: SealingJob): void {
  const numbers = new Int32Array(memory, 0, NUMBERS);
  const places = placesIn(memory);
  const sealing = new Sealing(dataKeys);
  while (Atomics.load(numbers, IS_OVER) === 0) {
    const news = Atomics.load(numbers, NEWS);
    const place = places.find(({ state }) => Atomics.compareExchange(numbers, state, FILLED, IN_WORK) === FILLED);
    if (place === undefined) {
      Atomics.wait(numbers, NEWS, news);
      continue;
    }
    let outcome = FAILED;
    try {
      const sealed = sealing.seal(place.plain.subarray(0, numbers[place.plainLength]));
      place.sealed.set(sealed);
      place.digest.set(hash('sha256', sealed, 'buffer'));
      numbers[place.sealedLength] = sealed.length;
      free(sealed);
      outcome = SEALED;
    } finally {
      Atomics.store(numbers, place.state, outcome);
      Atomics.notify(numbers, place.state);
    }
  }
}

/** Good until the call that is given it returns. */
export interface Sealed {
  readonly digest: Uint8Array;
  readonly stored: Uint8Array;
}

type Done = (sealed: Sealed) => void;

export type SealHere = (plain: Uint8Array) => Sealed;

/** The first thread's side. The helper is there only while there is much to do. */
export class ParallelSealer {
  readonly #dataKeys: readonly Uint8Array[];
  readonly #sealHere: SealHere;
  #aloneBytes = 0;
  #helper: Helper | undefined;

  constructor(dataKeys: readonly Uint8Array[], sealHere: SealHere) {
    this.#dataKeys = dataKeys;
    this.#sealHere = sealHere;
  }

  /** `done` is called now or later, at the latest by `finish`. What it throws comes out of whichever call it was called by. */
  seal(plain: Uint8Array, done: Done): void {
    if (this.#helper === undefined && this.#aloneBytes >= ALONE_BYTES && availableParallelism() > 1)
      this.#helper = new Helper(this.#dataKeys, this.#sealHere);
    if (this.#helper?.take(plain, done) === true) return;
    this.#aloneBytes += plain.length;
    done(this.#sealHere(plain));
  }

  /** Everything is sealed and its `done` was called. */
  finish(): void {
    try {
      this.#helper?.finish();
    } finally {
      this.close();
    }
  }

  /** No `done` is called any more. */
  close(): void {
    this.#helper?.end();
    this.#helper = undefined;
    this.#aloneBytes = 0;
  }
}

class Helper {
  readonly #memory = newMemory();
  readonly #numbers = new Int32Array(this.#memory, 0, NUMBERS);
  readonly #places = placesIn(this.#memory);
  readonly #waiting = new Map<Place, Done>();
  readonly #sealHere: SealHere;
  readonly #worker: Worker;

  constructor(dataKeys: readonly Uint8Array[], sealHere: SealHere) {
    this.#sealHere = sealHere;
    const options: SealingJob = { memory: this.#memory, dataKeys };
    const workerData: WorkerStart = { role: 'sealing', options };
    this.#worker = new Worker(dataWorkerFile(), { workerData, name: 'data sealing' });
    // What it did not do is done here.
    this.#worker.on('error', () => {});
    this.#worker.unref();
  }

  /** False when it has enough to do. */
  take(plain: Uint8Array, done: Done): boolean {
    this.#collect();
    const free = this.#places.find((place) => !this.#waiting.has(place));
    if (free === undefined) return false;
    free.plain.set(plain);
    this.#numbers[free.plainLength] = plain.length;
    this.#waiting.set(free, done);
    Atomics.store(this.#numbers, free.state, FILLED);
    Atomics.add(this.#numbers, NEWS, 1);
    Atomics.notify(this.#numbers, NEWS);
    return true;
  }

  #collect(): void {
    for (const place of this.#waiting.keys()) {
      const state = Atomics.load(this.#numbers, place.state);
      if (state === SEALED || state === FAILED) this.#give(place, state === SEALED);
    }
  }

  #give(place: Place, isSealed: boolean): void {
    const done = this.#waiting.get(place) as Done;
    this.#waiting.delete(place);
    const { digest, sealed, plain } = place;
    if (isSealed) done({ digest, stored: sealed.subarray(0, this.#numbers[place.sealedLength]) });
    else done(this.#sealHere(plain.subarray(0, this.#numbers[place.plainLength])));
  }

  finish(): void {
    for (const place of [...this.#waiting.keys()]) {
      // What it has not begun is done here meanwhile.
      const isOurs = Atomics.compareExchange(this.#numbers, place.state, FILLED, FREE) === FILLED;
      if (!isOurs) Atomics.wait(this.#numbers, place.state, IN_WORK, PATIENCE_MS);
      this.#give(place, Atomics.load(this.#numbers, place.state) === SEALED);
    }
  }

  end(): void {
    Atomics.store(this.#numbers, IS_OVER, 1);
    Atomics.add(this.#numbers, NEWS, 1);
    Atomics.notify(this.#numbers, NEWS);
    // Only one that hangs needs it: the others end by themselves.
    void this.#worker.terminate();
  }
}
