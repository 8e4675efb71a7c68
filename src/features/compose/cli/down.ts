import type { ApiClient } from '../../../client/api-client.ts';
import { queryString } from '../../../client/query-string.ts';
import { confirm } from '../../../terminal/confirm.ts';
import { note, print, printWarnings } from '../../../terminal/output.ts';
import { projectVolumes, removeProjectFiles } from '../../mounts/client.ts';
import { isBindVolume, planMounts } from '../../mounts/document.ts';
import { findProjectName, type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { StackChange } from '../schemas.ts';
import { serviceMounts } from '../translate/stack.ts';
import { findImagesToRemove, removeImages } from './down-images.ts';
import { stackRoute, unlessInvalid } from './project.ts';

export interface DownFlags {
  readonly volumes?: boolean;
  readonly yes?: boolean;
  readonly rmi?: 'local' | 'all';
  readonly timeout?: number;
}

export async function down(
  client: ApiClient,
  options: LoadOptions,
  { volumes = false, timeout, yes, rmi }: DownFlags,
): Promise<void> {
  const name = findProjectName(options);
  const kept = volumes && !yes ? keptByDocker(name, await projectVolumes(client, name), options) : [];
  if (kept.length > 0) {
    printWarnings([`unlike Docker, this also deletes the cluster's data of ${kept.join(', ')}, with its backups`]);
    await confirm('Delete it?', yes);
  }
  const images = rmi && (await findImagesToRemove(client, options, rmi, []));
  note(`stopping ${name}`);
  const { tasks } = await client.json<StackChange>('DELETE', stackRoute(name) + queryString({ volumes, timeout }));
  if (volumes) await removeProjectFiles(client, name);
  for (const task of tasks) print(`${task} removed`);
  if (tasks.length === 0) note(`${name} has no services`);
  if (images) await removeImages(client, images);
}

/** Docker's `down -v` leaves binds and external volumes alone. Here they share their backups with the other volumes. */
export function keptByDocker(project: string, volumes: readonly string[], options: LoadOptions): string[] {
  const { holdings = [], external = [] } =
    declaredMounts({ ...options, profiles: ['*'] }) ?? declaredMounts(options) ?? {};
  return volumes.flatMap((volume) => {
    const uses = holdings.filter((one) => one.volume === volume);
    const { path, dockerName = '' } = uses[0] ?? {};
    if (path !== undefined) return uses.some(({ isData }) => isData) ? path : [];
    if (external.includes(dockerName)) return `the external volume ${dockerName}`;
    return uses.length === 0 && isBindVolume(project, volume) ? `the bind ${volume}` : [];
  });
}

const declaredMounts = (options: LoadOptions) =>
  unlessInvalid(() => {
    const project = loadProject(options);
    const external = Object.values(project.model.volumes ?? {}).flatMap((one) => (one.external ? one.name : []));
    return { holdings: planMounts(project, serviceMounts(project)).holdings, external };
  });
