import { statSync } from 'node:fs';
import type { ApiClient } from '#client/api-client.ts';
import { ignoreUnavailable } from '#features/data/project-volumes/client.ts';
import type { StackIdentity } from '../files-schemas.ts';
import type { Project } from '../loader/load-project.ts';
import { expectNotRenamed } from '../model.ts';
import { withImportedBinds } from './import-binds.ts';
import { stackRoute } from './project.ts';

/** Returns undefined if the peer is unreachable, or if some machine runs 0.8.0. */
export const fetchIdentity = (client: ApiClient, stack: string): Promise<StackIdentity | undefined> =>
  client.get<StackIdentity>(`${stackRoute(stack)}/identity`).catch(ignoreUnavailable);

/** Stays the same when the folder is moved or renamed, and on every machine that mounts it. A copy has another. */
export function folderId(directory: string): string | undefined {
  const stats = statSync(directory, { bigint: true, throwIfNoEntry: false });
  return stats && `${stats.ino}-${stats.birthtimeMs}`;
}

/** The project with the volumes under which the cluster has its data. If it `isDeployed` now, a former name is refused. */
export async function withStoredVolumes(client: ApiClient, project: Project, isDeployed = false): Promise<Project> {
  const identity = await fetchIdentity(client, project.name);
  if (isDeployed) expectNotRenamed(project.name, identity?.renamedTo);
  const { volumes: knownVolumes, folderLinks, commonDevices } = identity ?? {};
  const imported = await withImportedBinds(client, { ...project, ...(knownVolumes && { knownVolumes }) });
  return { ...imported, ...(folderLinks && { folderLinks }), ...(commonDevices && { commonDevices }) };
}
