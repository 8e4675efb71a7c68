import { posix } from 'node:path';
import type { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import { extract, pack } from 'tar-stream';
import { isWithin } from '#model/host-access.ts';
import { isDisposable } from '#model/own-files.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';
import { changesOf, mountsOf } from './own-files.ts';
import { subPathLinks, withSubPathsMounted } from './sub-path-mounts.ts';

// Copies a container's own files through the engine, for a peer that cannot reach the layer itself: it is not root, or the storage
// driver is no overlay. This reads the whole image, and an archive cannot say that a file of the image was deleted.

const TIMEOUT_MS = 3_600_000;

/** A tar archive of what a stopped container has added or changed. Unlike `docker cp`, an export needs no source of its mounts. */
export async function* packOwnFiles(api: EngineApi, id: string, signal: AbortSignal): AsyncGenerator<Uint8Array> {
  const changes = await changesOf(dockerClient(api, { signal }).getContainer(id));
  const changed = new Set(changes.map(({ Path }) => Path));
  const all = await api.stream({ method: 'GET', path: `/containers/${id}/export`, signal, timeoutMs: TIMEOUT_MS });
  yield* filterArchive(all, (path) => changed.has(path) && !isDisposable(path));
}

/** Into a container that has never started. Its mounts are left as they are. */
export async function unpackOwnFiles(
  api: EngineApi,
  id: string,
  archive: AsyncIterable<Uint8Array>,
  signal: AbortSignal,
): Promise<void> {
  const container = await dockerClient(api, { signal }).getContainer(id).inspect();
  const mounts = mountsOf(container);
  const own = filterArchive(archive, (path) => !mounts.some((mount) => isWithin(path, mount)));
  const call = { method: 'PUT', path: `/containers/${id}/archive`, query: { path: '/' } } as const;
  await withSubPathsMounted(subPathLinks(container.Mounts.map(({ Source }) => Source)), () =>
    api.upload({ ...call, signal, timeoutMs: TIMEOUT_MS }, own, () => {}),
  );
}

/** Passes on the entries whose absolute path `accepts` agrees to. Throws if the source fails or is cut off within an entry. */
export async function* filterArchive(
  source: AsyncIterable<Uint8Array>,
  accepts: (path: string) => boolean,
): AsyncGenerator<Uint8Array> {
  const input = extract();
  const output = pack();
  async function copyEntries(): Promise<void> {
    for await (const entry of input) {
      const { header } = entry;
      if (!accepts(posix.resolve('/', header.name))) entry.resume();
      else if (header.type === 'file')
        await pipeline(entry as unknown as Readable, output.entry(header) as unknown as NodeJS.WritableStream);
      else {
        output.entry(header, Buffer.alloc(0));
        entry.resume();
      }
    }
  }
  Promise.all([pipeline(source, input as unknown as NodeJS.WritableStream), copyEntries()]).then(
    () => output.finalize(),
    (error: Error) => output.destroy(error),
  );
  try {
    yield* output as AsyncIterable<Uint8Array>;
  } finally {
    input.destroy();
  }
}
