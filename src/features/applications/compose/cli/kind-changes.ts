import { existsSync } from 'node:fs';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { isDataPath, overlaps } from '#model/host-paths.ts';
import { printWarnings } from '#terminal/output.ts';
import { projectVolumes, ignoreUnavailable } from '#features/data/project-volumes/client.ts';
import type { Project } from '../loader/load-project.ts';
import { declaredBindKind } from '../loader/mount-kinds.ts';
import type { UsedHostPath } from '../service/bind-imports.ts';
import { choiceFor } from '../translate/adoption.ts';
import { HOW_TO_MOVE_OUT, enclosingBindVolumes } from '../translate/mount-kinds.ts';
import { sortMounts } from '../translate/mounts.ts';
import { stackRoute } from './project.ts';
import { confirmUp, type UpFlags } from './up-flags.ts';

// A bind's data is either at its path or in a volume. A change of kind must not give a service the outdated one.

/** Refuses a change of kind that would lose data, or asks first. `project` excludes this deployment's imports. */
export async function expectDataKept(
  client: ApiClient,
  project: Project,
  flags: UpFlags,
  readsMachine = true,
): Promise<void> {
  const sorted = [...sortMounts(project).values()];
  const onHost = sorted.flatMap(({ binds }) => binds.map(({ source }) => source)).filter(isDataPath);
  const copied = sorted.flatMap(({ mounts }) => mounts.filter(({ type }) => type === 'bind'));
  if (onHost.length + copied.length === 0) return;
  const route = `${stackRoute(project.name)}/host-paths`;
  const used = (await client.get<{ items: UsedHostPath[] }>(route).catch(ignoreUnavailable))?.items;
  if (used === undefined) return;
  for (const source of new Set(copied.map((mount) => mount.source))) {
    const kind = declaredBindKind(project, source);
    if (readsMachine && kind === 'copied' && !project.relativePaths.has(source) && !existsSync(source))
      throw new TaskOrgError('refused', `${source} cannot be copied: this machine does not have it`, {
        hint: 'run this on the machine that has its files',
      });
    const before = used.find(({ path, isWritten }) => isWritten && overlaps(path, source) && !onHost.includes(path));
    if (before === undefined) continue;
    if (before.lastOn === undefined && (kind !== undefined || before.hasKind))
      throw new TaskOrgError('refused', `${source} cannot be copied from here: the stack writes to it on its machine`, {
        hint: 'keep it pinned or shared, or bind it by its absolute path and make it replicated, which imports its files',
      });
    if (before.lastOn === undefined) continue;
    printWarnings([`${source} is copied from this machine, but the stack last wrote to it on ${before.lastOn}`]);
    if (kind !== undefined) await confirmUp("Deploy with this machine's files?", flags);
  }
  const added = onHost.filter(
    (source) =>
      !used.some(({ path, lastOn }) => path === source && lastOn === undefined) &&
      (choiceFor(project, source)?.as ?? 'copied') === 'copied' &&
      !project.importedBinds?.some((root) => isWithin(source, root)),
  );
  const volumes = added.length === 0 ? [] : await projectVolumes(client, project.name);
  for (const source of added) {
    if (enclosingBindVolumes(project, source).some((volume) => volumes.includes(volume)))
      throw new TaskOrgError('refused', `${source} was copied, and the cluster has its present data`, {
        hint: `keep its kind copied; or, to use the path again, ${HOW_TO_MOVE_OUT}`,
      });
  }
}
