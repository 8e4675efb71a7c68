import { lstat, mkdir, readdir, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { ignoreEnoent } from '#model/errors.ts';
import type { Side } from './entries.ts';

// Keeps what the synchronizers of a machine overwrite or delete, on either side, in a directory of the peer.

export const KEPT = { forMs: 7 * 24 * 3600_000, sizeBytes: 2 ** 30, files: 50_000, fileBytes: 256 * 2 ** 20 } as const;
const NAME_CHARACTERS = 200;

export class ReplacedFiles {
  readonly #directory: string;
  /** The size of each file, oldest first. */
  #sizes: Promise<Map<string, number>> | undefined;
  #totalBytes = 0;
  #count = 0;

  constructor(directory: string) {
    this.#directory = directory;
  }

  /** Stores a file as `TIME-NUMBER-SIDE-PATH`, with `%2F` for each slash of its path on the host. */
  async keep(side: Side, path: string, content: AsyncIterable<Uint8Array> | Uint8Array): Promise<void> {
    const sizes = await this.#list();
    const name = `${new Date().toISOString()}-${++this.#count}-${side}-${encodeURIComponent(path).slice(-NAME_CHARACTERS)}`;
    const file = join(this.#directory, name);
    await mkdir(this.#directory, { recursive: true, mode: 0o700 });
    try {
      await writeFile(file, content, { mode: 0o600, flush: true });
    } catch (error) {
      await rm(file, { force: true });
      throw error;
    }
    const { size } = await lstat(file);
    sizes.set(name, size);
    this.#totalBytes += size;
    await this.prune();
  }

  async prune(): Promise<void> {
    const sizes = await this.#list();
    const oldest = new Date(Date.now() - KEPT.forMs).toISOString();
    for (const [name, size] of sizes) {
      if (name >= oldest && this.#totalBytes <= KEPT.sizeBytes && sizes.size <= KEPT.files) return;
      sizes.delete(name);
      this.#totalBytes -= size;
      await rm(join(this.#directory, name), { force: true });
    }
  }

  #list(): Promise<Map<string, number>> {
    this.#sizes ??= this.#read().catch((error: unknown) => {
      this.#sizes = undefined;
      throw error;
    });
    return this.#sizes;
  }

  async #read(): Promise<Map<string, number>> {
    const sizes = new Map<string, number>();
    for (const name of ((await readdir(this.#directory).catch(ignoreEnoent)) ?? []).sort())
      sizes.set(name, (await lstat(join(this.#directory, name))).size);
    this.#totalBytes = sizes.values().reduce((sum, size) => sum + size, 0);
    return sizes;
  }
}
