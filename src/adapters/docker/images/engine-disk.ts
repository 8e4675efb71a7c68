import { statfs } from 'node:fs/promises';
import type { EngineApi } from '../engine-api.ts';
import { engineDirectories } from './engine-directories.ts';

/** From 0 to 1, on the fullest of the engine's disks. 1 if that is unknown. */
export async function freeShareForImages(api: EngineApi, signal: AbortSignal): Promise<number> {
  const disks = await Promise.all((await engineDirectories(api, signal)).map((dir) => statfs(dir).catch(() => [])));
  return Math.min(1, ...disks.flat().map(({ bavail, blocks }) => (blocks > 0 ? bavail / blocks : 1)));
}
