import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { promisify } from 'node:util';
import { dockerClient } from '../docker-client.ts';
import type { EngineApi } from '../engine-api.ts';

/** Holds the images of an engine that uses the system's containerd. */
const CONTAINERD_DIR = '/var/lib/containerd';

/** Where the engine stores its files, its root first. Empty for an engine on another machine. */
export async function engineDirectories(api: EngineApi, signal: AbortSignal): Promise<string[]> {
  const { DockerRootDir, DriverStatus } = (await dockerClient(api, { signal }).info()) as {
    DockerRootDir: string;
    DriverStatus?: string[][] | null;
  };
  const inContainerd = DriverStatus?.some(([, value]) => value?.startsWith('io.containerd.snapshotter'));
  return [DockerRootDir, ...(inContainerd ? [CONTAINERD_DIR] : [])].filter((dir) => existsSync(dir));
}

/**
 * An engine records a new image durably but does not flush its files. After a power cut it would list the image with truncated
 * files, and nothing would fetch it again.
 */
export async function flushImages(api: EngineApi, signal: AbortSignal): Promise<void> {
  const dirs = await engineDirectories(api, signal);
  if (dirs.length > 0) await promisify(execFile)('sync', ['-f', ...dirs], { signal });
}
