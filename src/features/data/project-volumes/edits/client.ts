import { realpath } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode } from '#model/errors.ts';
import { printWarnings } from '#terminal/output.ts';
import { MAX_BINDS_PER_COMMAND } from '../core/edits.ts';
import { inodeOf } from '../host-files.ts';
import type { DeployedBind, HomesView } from './schemas.ts';

async function locate(path: string): Promise<DeployedBind['source']> {
  const inRealParent = async (): Promise<string> => join(await realpath(dirname(path)), basename(path));
  const real = await realpath(path).catch(() => inRealParent().catch(() => undefined));
  const inode = real && ((await inodeOf(real)) ?? (await inodeOf(dirname(real))));
  return real && inode ? { path: real, inode } : undefined;
}

/**
 * Tells the cluster that these read-only binds are about to be deployed, which ends the edits of any other folder. A local peer then
 * delivers the edits of each `path`. A peer of 0.8.0 has no such route.
 */
export async function recordHomes(
  client: ApiClient,
  project: string,
  deployed: readonly (Omit<DeployedBind, 'source'> & { readonly path?: string | undefined })[],
): Promise<void> {
  const binds: DeployedBind[] = [];
  for (const { path, ...bind } of new Map(deployed.map((one) => [one.volume, one])).values()) {
    const source = path !== undefined && client.isLocal ? await locate(path) : undefined;
    binds.push({ ...bind, ...(source && { source }) });
  }
  const route = `/v1/mounts/projects/${encodeURIComponent(project)}/homes`;
  while (binds.length > 0) {
    const answer = await client
      .json<HomesView>('PUT', route, { binds: binds.splice(0, MAX_BINDS_PER_COMMAND) })
      .catch((error: unknown) => (hasCode(error, 'not_found', 'forbidden') ? undefined : Promise.reject(error)));
    printWarnings(answer?.warnings ?? []);
  }
}
