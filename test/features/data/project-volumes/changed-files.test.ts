import { expect, test } from 'vitest';
import { createState } from '#core/state/snapshot.ts';
import { bindEdits } from '#features/data/project-volumes/core.ts';
import { changedFiles } from '#features/data/project-volumes/seed-files.ts';
import { dataSetOf } from '#model/backups.ts';

const hashOf = (text: string): string => Buffer.from(text.padEnd(32)).toString('hex');

/** Three versions of a bind: `script` has another script than `first`, and `page` another page. */
function seeds(edits: Record<string, string> = {}) {
  const files = {
    first: { 'up.sql': 'a', 'index.html': 'a' },
    script: { 'up.sql': 'b', 'index.html': 'a' },
    page: { 'up.sql': 'a', 'index.html': 'b' },
  };
  const state = createState();
  for (const root of Object.keys(files)) state.dataSets.set(dataSetOf(root, 0), { backups: [{ root }] } as never);
  for (const [base, seed] of Object.entries(edits))
    bindEdits.put({ state, puts: new Map() } as never, base, { seed, at: 0 });
  const manifestOf = (root: keyof typeof files) =>
    Object.entries(files[root]).map(([path, text]) => [
      path,
      { content: hashOf(text), mode: 0o644, size: 1, mtimeMs: 0 },
    ]);
  const trees = {
    indexChunksOf: () => [],
    select: async (root: string) => root,
    list: () => [[{ path: 'volume/files/checksums.json' }]],
    read: (root: keyof typeof files) => [JSON.stringify(manifestOf(root))],
  };
  const ctx = { peer: { state: () => state }, blobs: { get: async () => {}, trees }, selections: new Set() };
  return async (from: string, to: string) => {
    const changed = await changedFiles(ctx as never, from, to, AbortSignal.timeout(60_000));
    return changed && [...new Set(changed.map(({ path }) => path))].sort();
  };
}

test('an update names the files that differ, and none if a version is unknown', async () => {
  const changed = seeds();
  expect(await changed('first', 'page')).toEqual(['index.html']);
  expect(await changed('first', 'first')).toEqual([]);
  expect(await changed('lost', 'page')).toBeUndefined();
});

test('a saved edit that is in the mount already still counts, since the service has not started with it', async () => {
  const changed = seeds({ first: 'script' });
  expect(await changed('first', 'script')).toEqual(['up.sql']);
  expect(await changed('first', 'page')).toEqual(['index.html', 'up.sql']);
  expect(await changed('first', 'first')).toEqual(['up.sql']);
});
