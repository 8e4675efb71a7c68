import { inParallel } from '#driver/in-parallel.ts';
import type { Catalog, Pack } from './catalog.ts';
import { encodeIndex, type PackTable, ROW_BYTES, randomName } from './encoding.ts';
import { KEY_BYTES } from './entries.ts';
import { REQUESTS_AT_ONCE } from './objects.ts';

/** A consolidated index has about this many entries, in 2 MB. One that is still half full is left alone. */
const INDEX_ENTRIES = 100_000;
const MAX_SMALL_INDEXES = 4;

const existing = (packs: readonly Pack[]): Pack[] => packs.filter(({ sizeBytes }) => sizeBytes !== undefined);
const rowsIn = (packs: readonly Pack[]): number => packs.reduce((sum, { contents }) => sum + (contents?.rows ?? 0), 0);

/** Removes the indexes that name no existing pack, and merges small ones. `beforeWrite` may throw to stop. */
export async function consolidateIndexes(catalog: Catalog, beforeWrite: () => Promise<void>): Promise<void> {
  const { objects } = catalog;
  const indexes = [...catalog.indexes].map(([name, packs]) => ({ name, packs: existing(packs) }));
  const small = indexes.filter(({ packs }) => packs.length > 0 && rowsIn(packs) < INDEX_ENTRIES / 2);
  const merged = small.length > MAX_SMALL_INDEXES ? small : [];
  if (merged.length > 0) await beforeWrite();
  const queue = [...new Set(merged.flatMap(({ packs }) => packs))];
  while (queue.length > 0) {
    const tables: PackTable[] = [];
    for (let rows = 0; rows < INDEX_ENTRIES && queue.length > 0;) {
      const pack = queue.pop() as Pack;
      tables.push({ name: pack.name, table: tableOf(catalog, pack) });
      rows += rowsIn([pack]);
    }
    await objects.write(`index/${randomName()}`, encodeIndex(tables));
  }
  const unused = [...merged, ...indexes.filter(({ packs }) => packs.length === 0)];
  await inParallel(unused, REQUESTS_AT_ONCE, ({ name }) => objects.remove(name));
}

function tableOf(catalog: Catalog, pack: Pack): Buffer {
  const entries = catalog.entriesOf(pack);
  const table = Buffer.alloc(entries.length * ROW_BYTES);
  for (const [i, { key, length }] of entries.entries()) {
    table.set(key, i * ROW_BYTES);
    table.writeUInt32BE(length, i * ROW_BYTES + KEY_BYTES);
  }
  return table;
}
