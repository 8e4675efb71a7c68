import { text } from 'node:stream/consumers';
import type { ApiClient } from '#client/api-client.ts';
import { formatBytes } from '#model/human-units.ts';
import type { OnProgress } from '#model/progress.ts';
import { type Packable, packFiles, type ReadOptions, readFiles } from '#services/archive/pack.ts';
import { whileUnused } from './host-files.ts';

const PROGRESS_MS = 2_000;

/**
 * Sends one archive, and returns the answer. `sources` maps names in the archive to real paths. If a container writes to a
 * source, the upload fails and the peer stores nothing. With `needsEngine`, the engine must confirm that none does.
 * A missing source becomes an empty directory, as in Docker.
 */
export async function uploadAll(
  client: ApiClient,
  route: string,
  sources: ReadonlyMap<string, string | undefined>,
  progress: OnProgress,
  needsEngine = false,
  options: ReadOptions = {},
): Promise<string> {
  let [sent, toldAt] = [0, performance.now()];
  const native = process.platform === 'linux' ? await import('#storage/snapshots/tree.ts') : undefined;
  async function* items(): AsyncGenerator<Packable | Uint8Array> {
    const empty = { sizeBytes: 0, mode: 0o755, modifiedAt: Date.now(), uid: 0, gid: 0, target: '' };
    for (const [path, source] of sources) {
      if (source === undefined) yield { ...empty, path, kind: 'directory' };
      else
        for await (const item of readFiles(source, path, {
          ...options,
          xattrsOf: native?.keptXattrsOf ?? (() => []),
        })) {
          yield item;
          if (item instanceof Uint8Array) sent += item.length;
          if (performance.now() - toldAt < PROGRESS_MS) continue;
          toldAt = performance.now();
          progress(`uploading, ${formatBytes(sent)} so far`);
        }
    }
  }
  const paths = [...sources.values()].filter((source) => source !== undefined);
  const archive = packFiles(whileUnused(paths, needsEngine, items()), (path) => path);
  const answer = await text(
    await client.stream('PUT', `/v1/mounts/${route}`, { 'content-type': 'application/x-tar' }, archive),
  );
  progress(
    paths.length === 0 ? 'does not exist here, so there are no files to deliver' : `uploaded ${formatBytes(sent)}`,
  );
  return answer;
}
