import { posix, resolve } from 'node:path';
import type { FolderLink } from '#core/state/adoptions.ts';
import { missingDevices, neededDevices } from '#model/devices.ts';
import { isWithin, pinningHostPaths } from '#model/host-access.ts';
import { namedMachine } from '#model/host-paths.ts';
import { machineTieOf } from '#model/machine-ties.ts';
import type { Bind } from '#model/task-container.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { preferringView } from '#model/task-socket-view.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Mount } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';
import { declaredKind } from '../loader/mount-kinds.ts';
import { choiceFor } from './adoption.ts';

// Mounts of folders that several stacks use. See ../../adopt/README.md.

/** A mount of a folder task's volume. `importedFrom` is its path on the folder's machine. */
export type FolderMount = TaskSpec['volumes'][number] & { readonly from: string; readonly importedFrom: string };

/** A link from `adopt` always applies. Any other applies unless the project has the data itself, or is in that folder. */
function linksFor(project: Project, { type, source = '' }: Mount): FolderLink[] {
  const { choices, folderLinks = [], knownVolumes = {}, importedBinds = [], directory, model } = project;
  const adopted = choices?.folderLinks ?? [];
  if (type === 'volume') {
    const { name, external } = model.volumes?.[source] ?? {};
    const isStored = Object.values(knownVolumes).some((one) => one.name === name);
    return [...adopted, ...(external && !isStored ? folderLinks : [])].filter(
      (link) => link.isVolume && link.source === name,
    );
  }
  if (type !== 'bind') return [];
  const path = resolve(source);
  const isStored = choiceFor(project, path) !== undefined || importedBinds.some((root) => isWithin(path, root));
  const known = isStored ? [] : folderLinks.filter((link) => !isWithin(directory, link.hostPath));
  return [...adopted, ...known].filter((link) => !link.isVolume && isWithin(path, resolve(directory, link.source)));
}

/** Returns undefined unless the mount is of a shared folder or of a part of one. */
export function folderMountOf(project: Project, mount: Mount): FolderMount | undefined {
  const [link] = linksFor(project, mount);
  if (link === undefined) return undefined;
  const kind = declaredKind(project, mount);
  const propagates = !(mount.bind?.propagation ?? 'private').endsWith('private');
  if (kind === 'pinned' || kind === 'shared' || propagates) return undefined;
  const inner = link.isVolume
    ? (mount.volume?.subpath ?? '')
    : posix.relative(resolve(project.directory, link.source), resolve(mount.source ?? ''));
  return {
    name: link.folder,
    from: link.folder,
    path: mount.target,
    readOnly: mount.read_only ?? false,
    subPath: posix.join(SEED_CONTENT, link.subPath, inner),
    importedFrom: posix.join(link.hostPath, inner),
  };
}

/**
 * Whether a service may be unable to follow a folder to another machine. It would then hold back the folder's other users, so it gets
 * the live folder of its machine instead of the volume.
 */
export const isTiedToItsMachine = (spec: TaskSpec, commonDevices: readonly string[] = []): boolean =>
  pinningHostPaths(spec).length > 0 ||
  missingDevices(neededDevices(spec), commonDevices).length > 0 ||
  namedMachine(spec) !== undefined ||
  machineTieOf(preferringView(spec)) !== undefined;

export const asPinnedBind = ({ importedFrom, path, readOnly }: FolderMount): Bind => ({
  source: importedFrom,
  target: path,
  readOnly,
  pinned: true,
});
