import { randomUUID } from 'node:crypto';
import { WorkerLink } from '#adapters/worker/worker-link.ts';
import type { ChunkId } from '#model/backups.ts';
import { LIMITS } from '#model/limits.ts';
import type { StoredContents } from '#ports/data-trees.ts';
import type { TarEntry } from '#services/archive/tar-reader.ts';
import type { ChunkFilesOptions } from '#storage/chunks/chunk-files.ts';
import type { UploadWorker } from '../worker.ts';

/** Smaller files are left to the capture, so that a small upload starts no thread. */
const LARGE_BYTES = 1024 ** 2;
/** Blocks that the worker has not taken yet. With that many, the archive is not read further. */
const BLOCKS = 8;

export interface LargeFiles {
  /** Reading the content of the result stores a large file as chunks, and yields only its marker. Other entries stay as they are. */
  divert(entry: TarEntry): TarEntry;
  /** Makes the chunks durable. Undefined if there was no large file. */
  finish(): Promise<StoredContents | undefined>;
  close(): Promise<void>;
}

/** The main thread's side of `../worker.ts`, for one upload. */
export function openLargeFiles(
  options: ChunkFilesOptions,
  onStored: (chunks: readonly ChunkId[]) => void,
  signal: AbortSignal,
): LargeFiles {
  const worker = new WorkerLink<UploadWorker>({ role: 'upload', options });
  /** Each yields its buffer once the worker has taken the block. Oldest first. */
  const sent: Promise<ArrayBuffer>[] = [];

  function send(marker: string, bytes: Uint8Array<ArrayBuffer>, isLast: boolean): void {
    const taken = worker
      .call('append', { marker, bytes, isLast }, signal, [bytes.buffer])
      .then(({ stored, buffer }) => {
        onStored(stored);
        return buffer;
      });
    taken.catch(() => {}); // Thrown where `sent` is awaited.
    sent.push(taken);
  }

  async function* store({ content, sizeBytes }: TarEntry): TarEntry['content'] {
    const marker = randomUUID();
    let block: Uint8Array<ArrayBuffer> | undefined;
    let filled = 0;
    for await (const { offset, bytes } of content)
      for (let at = 0; at < bytes.length;) {
        block ??=
          sent.length < BLOCKS
            ? new Uint8Array(LIMITS.chunkBytes)
            : new Uint8Array(await (sent.shift() as Promise<ArrayBuffer>));
        const part = bytes.subarray(at, at + block.length - filled);
        block.set(part, filled);
        filled += part.length;
        at += part.length;
        const isLast = offset + at === sizeBytes;
        if (filled < block.length && !isLast) continue;
        send(marker, block.subarray(0, filled), isLast);
        [block, filled] = [undefined, 0];
      }
    yield { offset: 0, bytes: Buffer.from(marker) };
  }

  return {
    divert: (entry) => (entry.sizeBytes < LARGE_BYTES || entry.isSparse ? entry : { ...entry, content: store(entry) }),
    finish: async () => {
      await Promise.all(sent);
      return sent.length === 0 ? undefined : await worker.call('finish', undefined, signal);
    },
    close: () => worker.close(),
  };
}
