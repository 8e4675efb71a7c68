import { join } from 'node:path';
import { RELEASE } from '#adapters/host/own-release.ts';
import { type Log, SILENT_LOG } from '#ports/log.ts';
import { HelperLink } from '#services/helper-link.ts';
import { FILES, isMount, type MountConfig, type MountStatus } from '../model.ts';
import { readFolders } from './list-file.ts';

const PROGRAM = new URL(
  import.meta.url.endsWith('.ts') ? '../fuse/mount-main.ts' : './folder-mounts.js',
  import.meta.url,
);

export type MountLink = HelperLink<MountConfig, MountStatus>;

export const linkToMountProcess = (dataDir: string, log: Log): MountLink =>
  new HelperLink(
    { name: 'mount process', program: PROGRAM, release: RELEASE, socketPath: join(dataDir, FILES.control) },
    log,
  );

/** Starts the mount process before the agent does. The folders give errors until the agent connects them. */
export async function mountAtBoot(dataDir: string): Promise<void> {
  const link = linkToMountProcess(dataDir, SILENT_LOG);
  link.send({ folders: readFolders(dataDir).filter(isMount) });
  await link.applied().finally(() => link.close());
}
