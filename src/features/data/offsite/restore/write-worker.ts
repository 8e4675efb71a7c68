import { PassThrough } from 'node:stream';
import { type MessagePort, parentPort } from 'node:worker_threads';
import { serve } from '#adapters/worker/serve.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TreeEntry } from '#ports/data-trees.ts';
import type { TarEntry } from '#services/archive/tar-reader.ts';
import { unpackEntries } from '#services/archive/unpack.ts';
import { free } from '#storage/chunks/free.ts';

// The thread that writes the files of `offsite cp`, while the main thread downloads and decrypts.

/** An entry, followed by its content. */
export type Item = TreeEntry | Uint8Array;
/** The pieces among `items` are views of `content`. */
type Batch = { readonly items: readonly Item[]; readonly content: Uint8Array };

const TYPES = { file: 'file', directory: 'directory', link: 'symlink', other: 'fifo' } as const;
const batches = new PassThrough({ objectMode: true, highWaterMark: 1 });

async function* entries(): AsyncGenerator<TarEntry> {
  const items = (async function* (): AsyncGenerator<Item> {
    for await (const batch of batches as AsyncIterable<Batch>) {
      yield* batch.items;
      free(batch.content);
    }
  })();
  async function* contentOf({ path, sizeBytes }: TreeEntry): TarEntry['content'] {
    for (let offset = 0; offset < sizeBytes;) {
      const { value: bytes } = await items.next();
      if (!(bytes instanceof Uint8Array) || offset + bytes.length > sizeBytes)
        throw new TaskOrgError('internal', `the content of ${path} does not match its size`);
      yield { offset, bytes };
      offset += bytes.length;
    }
  }
  for await (const item of items) {
    if (item instanceof Uint8Array) throw new TaskOrgError('internal', 'a file is longer than its size');
    const mtime = new Date(new Date(item.modifiedAt).setUTCMilliseconds(0) || 0);
    const mode = item.mode & 0o7777;
    yield { ...item, type: TYPES[item.kind], name: item.path, mode, mtime, xattrs: [], content: contentOf(item) };
  }
}

const methods = {
  /** Resolves after `end`, with the number of files. */
  write: ({ dir, top }: { readonly dir: string; readonly top: string }, signal: AbortSignal): Promise<number> =>
    unpackEntries(entries(), dir, { top, mayBlock: true }, signal),
  /** Resolves once the batch is next to be written. */
  add: (batch: Batch): Promise<unknown> => new Promise((resolve) => batches.write(batch, resolve)),
  end: (): void => void batches.end(),
};
export type WriteMethods = typeof methods;

serve(parentPort as MessagePort, methods, () => {}, true);
