import { openLevelStore } from '#adapters/level/level-store.ts';
import type { StoreContents } from '#ports/store.ts';

/** Opening a store rewrites its files, so pass a directory that may change. */
export async function readStore(dataDir: string): Promise<StoreContents> {
  const store = await openLevelStore({ dataDir });
  try {
    return await store.load();
  } finally {
    await store.close();
  }
}
