import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openChunkFiles } from '../../../src/storage/chunks/chunk-files.ts';
import type { ApiClient } from '../../../src/client/api-client.ts';
import { chunksIn, keyFor, writeList, writeManifest } from '../../../src/features/export/export-dir.ts';
import { aboutOf, type ExportedTask, sealManifest } from '../../../src/features/export/manifest.ts';
import type { ProgressReporter } from '../../../src/terminal/progress.ts';
import type { ChunkId } from '../../../src/model/backups.ts';
import { encodeCbor } from '../../../src/model/cbor.ts';
import { wallMs } from '../../../src/model/ids.ts';

// An export made by hand: the data of its tasks is one chunk each.

export const DATA_KEY = new Uint8Array(32).fill(7);
export const silent: ProgressReporter = { step: () => {}, moved: () => {} };

/** Of a cluster that must not even be asked. */
export const nobody = new Proxy({} as ApiClient, {
  get: (_, name) => {
    throw new Error(`the cluster was asked: ${String(name)}`);
  },
});

export interface TestExport {
  readonly dir: string;
  readonly key: Uint8Array;
  /** The chunk of each task. */
  add(at: number, names: readonly string[]): Promise<ReadonlyMap<string, ChunkId>>;
  remove(): void;
}

export async function testExport(clusterId = 'c1'): Promise<TestExport> {
  const dir = mkdtempSync(join(tmpdir(), 'task-org-export-'));
  const { key, save } = await keyFor(dir, clusterId, [DATA_KEY], undefined);
  await save?.();
  return {
    dir,
    key,
    add: async (at, names) => {
      const files = openChunkFiles({
        dir: chunksIn(dir),
        dataKeys: [DATA_KEY],
        quotaBytes: Number.MAX_SAFE_INTEGER,
        ballastBytes: 0,
      });
      const roots = new Map(names.map((name) => [name, files.store(Buffer.from(`data of ${name}`)).id]));
      files.flush();
      files.close();
      const tasks: ExportedTask[] = [];
      for (const [name, root] of roots) {
        await writeList(dir, root, [root]);
        const data = [{ slot: 0, root, at: wallMs(at), files: 1, sizeBytes: 10 }];
        tasks.push({ name, document: { name, command: ['true'] }, image: '', desired: 'running', data });
      }
      const manifest = { clusterId, dataKeys: [DATA_KEY], settings: {}, tasks, images: [] };
      await writeManifest(dir, at, sealManifest(encodeCbor(manifest), aboutOf(manifest, wallMs(at)), key));
      return roots;
    },
    remove: () => rmSync(dir, { recursive: true, force: true }),
  };
}
