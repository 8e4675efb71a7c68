import { readdir, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import type { DataSetId } from '#model/backups.ts';
import { copyDir } from '../server/copy-layout.ts';
import type { ReplicationContext } from './context.ts';

// Has the in-sync copies checked that nobody has open, such as those of a stopped task. The volume server checks the others by itself.

/** A copy whose files look the same is checked this often. */
const UNCHANGED_MS = 6 * 3_600_000;

async function appearanceOf(dir: string): Promise<string> {
  const names = await readdir(dir).catch(() => []);
  const stats = await Promise.all(names.map((name) => stat(join(dir, name)).catch(() => undefined)));
  return stats.map((found) => `${found?.ino} ${found?.size} ${found?.ctimeMs}`).join();
}

export function createIdleCopyCheck(ctx: ReplicationContext): () => Promise<void> {
  const { driver, dataDir, clock, link, mounter, starting } = ctx;
  let checked = new Map<string, { readonly appearance: string; readonly at: number }>();
  return async () => {
    const state = driver.peer.state();
    const before = checked;
    checked = new Map();
    for (const [key, volume] of [...replicatedVolumes.all(state)]) {
      const set = key as DataSetId;
      const { id, checkpoint } = volume;
      // Until its first checkpoint, the copy may not exist yet, or have another name.
      if (!volume.inSync.includes(driver.peer.self) || checkpoint === 0 || starting.has(set)) continue;
      const now = { appearance: await appearanceOf(copyDir(dataDir, id)), at: clock.mono() };
      const last = before.get(id);
      if (last?.appearance === now.appearance && now.at - last.at < UNCHANGED_MS) checked.set(id, last);
      else {
        const { damage, isInUse } = await link.call('inspect', { set, id, checkpoint });
        if (damage !== undefined) await mounter.giveUpCopy(set, volume, damage);
        if (!isInUse) checked.set(id, now);
      }
    }
  };
}
