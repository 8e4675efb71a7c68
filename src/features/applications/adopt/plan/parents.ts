import { basename } from 'node:path';
import { isMachinePath } from '#model/bind-imports.ts';
import { isWithin } from '#model/host-access.ts';
import { outermost } from '#model/host-paths.ts';

// Tells a folder that is merely above applications' data, as a backup tool or an editor mounts it, from one that projects share.

/** A mount of a container, or one that a project's Compose files declare. */
export interface PathUse {
  readonly project?: string | undefined;
  /** The path is empty for a volume that only a Compose file names. */
  readonly realPath: string;
  readonly volume?: string | undefined;
  readonly isWritten: boolean;
  /** The path in the container. */
  readonly target?: string | undefined;
  readonly service?: string | undefined;
  readonly image?: string | undefined;
  /** The folder of the project's Compose files. */
  readonly projectDirectory?: string | undefined;
}

/** The usual names of folders that projects share. Projects, and the subfolders that they fill, often have such names too. */
const LIBRARY_NAME = /^(books?|downloads?|media|movies?|music|photos?|torrents?|tv|usenet)$/i;
const GENERIC_NAME = /^(app|data|files?|storage)$/;
const STATE_TARGET = /^\/(config|etc|var\/lib)(\/|$)/;
/** Backup tools, file servers and editors, which handle whatever they find. */
const FILE_TOOL =
  /backup|backrest|borg|code-server|duplica[ct]|filebrowser|filestash|ftp|kopia|rclone|restic|rsync|samba|smb|syncthing|webdav/;
/** System directories that some owners use as their library. */
const LIBRARY_ROOTS = ['/media', '/mnt'];
const MIN_NAME_LENGTH = 3;

export const isBelow = (path: string, folder: string): boolean => path !== folder && isWithin(path, folder);

const toWords = (names: readonly string[]): string[] =>
  names
    .map((name) => name.toLowerCase().replace(/[^a-z0-9]/g, ''))
    .filter((word) => word.length >= MIN_NAME_LENGTH && !LIBRARY_NAME.test(word) && !GENERIC_NAME.test(word));

/** Whether a mount below `folder` holds an application's own files, judging by its name and by where the container has it. */
function isApplicationFolder(use: PathUse, folder: string): boolean {
  const { realPath, volume, target = '', project = '', service = '', image = '' } = use;
  if (!use.isWritten) return false;
  if (volume !== undefined || STATE_TARGET.test(target)) return true;
  const names = toWords([project, service, basename(image).replace(/[:@].*/, '')]);
  return toWords(realPath.slice(folder.length).split('/')).some((word) =>
    names.some((name) => name.startsWith(word) || word.startsWith(name)),
  );
}

/**
 * A folder is a parent of applications if it is a system directory, if it contains a project's Compose files or another such parent,
 * if only file tools mount it, or if at least half of the folders that are mounted from it are applications' own. `uses` are all
 * mounts of the machine.
 */
export function isParentOfApplications(folder: string, uses: readonly PathUse[]): boolean {
  const whole = uses.filter(({ realPath }) => realPath === folder);
  if (whole.some(({ volume }) => volume !== undefined)) return false;
  const isLibrary = LIBRARY_ROOTS.includes(folder) && whole.some(({ isWritten }) => isWritten);
  if (isMachinePath(folder) && !isLibrary) return true;
  if (uses.some(({ projectDirectory }) => projectDirectory !== undefined && isWithin(projectDirectory, folder)))
    return true;
  const inner = outermost(
    uses.flatMap(({ realPath }) => (realPath !== '' && isBelow(realPath, folder) ? realPath : [])),
  );
  const isAboveOthers = uses.some(
    ({ realPath, project }) => isBelow(realPath, folder) && whole.some((one) => one.project !== project),
  );
  if (isAboveOthers && whole.every(({ service, image }) => FILE_TOOL.test(`${service} ${image}`))) return true;
  const own = inner.filter((path) => uses.some((use) => use.realPath === path && isApplicationFolder(use, folder)));
  // In a library, a subfolder with an application's name usually has the content that it fetched.
  const counted = LIBRARY_NAME.test(basename(folder))
    ? own.filter((path) => uses.some(({ realPath, target = '' }) => realPath === path && STATE_TARGET.test(target)))
    : own;
  if (counted.length > 0 && counted.length * 2 >= inner.length) return true;
  // The subfolders of an application's own folder make no parent of it.
  return inner.some((path) => !own.includes(path) && isParentOfApplications(path, uses));
}
