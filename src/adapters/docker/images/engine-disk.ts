import { existsSync } from 'node:fs';
import { statfs } from 'node:fs/promises';
import { dockerClient } from '../docker-client.ts';
import type { EngineApi } from '../engine-api.ts';

/** Holds the images of an engine that uses the system's containerd. */
const CONTAINERD_DIR = '/var/lib/containerd';

/** The directories of this machine in which the engine keeps images. None for an engine on another machine. */
export async function imageDirectories(api: EngineApi, signal: AbortSignal): Promise<string[]> {
  const { DockerRootDir, DriverStatus } = (await dockerClient(api, { signal }).info()) as {
    DockerRootDir: string;
    DriverStatus?: string[][] | null;
  };
  const inContainerd = DriverStatus?.some(([, value]) => value?.startsWith('io.containerd.snapshotter'));
  return [DockerRootDir, ...(inContainerd ? [CONTAINERD_DIR] : [])].filter((dir) => existsSync(dir));
}

/** From 0 to 1, on the fullest of those disks. 1 if that is unknown. */
export async function freeShareForImages(api: EngineApi, signal: AbortSignal): Promise<number> {
  const disks = await Promise.all((await imageDirectories(api, signal)).map((dir) => statfs(dir).catch(() => [])));
  return Math.min(1, ...disks.flat().map(({ bavail, blocks }) => (blocks > 0 ? bavail / blocks : 1)));
}
