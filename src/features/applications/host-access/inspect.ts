import { readlink, realpath } from 'node:fs/promises';
import { hostname } from 'node:os';
import { join } from 'node:path';
import { type Static, Type } from 'typebox';
import { type MountEntry, readMounts } from '#adapters/host/mounts.ts';
import { readText } from '#adapters/host/sysfs.ts';
import { isMachinePath } from '#model/bind-imports.ts';
import { formatTime } from '#model/dates.ts';
import { PATH_KINDS } from '#model/host-paths.ts';
import { Str } from '#model/record-schemas.ts';
import type { ShareReport } from '#model/shares.ts';
import { examineNow, type FailedPath, type FoundPath, type PathQuestion, pathMount } from './examine.ts';
import { absentShare, mayHang, mountOf } from './mount-table.ts';
import { askHelper } from './share-helper.ts';

// Reports what this machine has at a path. A user's host path is examined only through this file, since a share may hang.

export const PathState = Type.Object({
  kind: Type.Enum(PATH_KINDS),
  /** A description for the user, such as `3 entries, changed 2026-05-31 08:00 UTC`. */
  summary: Str(128),
  /** Two processes get the same identity only if they see the same file or directory. */
  identity: Str(256),
  /** The mount at the path, if it may be a share. Only a network file system is certainly a share. */
  mount: Type.Optional(Type.Object({ from: Str(512), isNetwork: Type.Boolean() })),
  /** Why the path cannot be examined. `unmounted` means that a share is configured for the path but is not mounted. */
  failure: Type.Optional(Type.Enum(['unmounted', 'unreadable'])),
});
export type PathState = Static<typeof PathState>;

const MAX_COUNTED = 1000;
const MAX_LINKS = 40;

/** Follows links until the path enters a mount that may hang, and returns that path. Returns undefined for a local path. */
async function pathOnShare(source: string, mounts: readonly MountEntry[]): Promise<string | undefined> {
  const names = source.split('/');
  for (let path = '/', links = 0; names.length > 0 && links < MAX_LINKS;) {
    const next = join(path, names.shift() ?? '');
    const mount = mountOf(mounts, next);
    if (mount !== undefined && mayHang(mount)) return join(next, ...names);
    const target = await readlink(next).catch(() => undefined);
    if (target !== undefined) {
      links++;
      names.unshift(...target.split('/'));
    }
    path = target === undefined ? next : target.startsWith('/') ? '/' : path;
  }
  return undefined;
}

/** Resolves symbolic links, except links on a share, so that paths can be compared without waiting for the share. */
export const resolveLocalLinks = async (path: string): Promise<string> =>
  (await pathOnShare(path, readMounts())) ?? (await realpath(path).catch(() => path));

/** Examines a path. The call never rejects, and never blocks a thread of this process on a share. */
export const examine = (path: string, mounts = readMounts()) => ask({ path, limit: 1 }, mounts);
export const createDirectory = (path: string) => ask({ path, limit: 1, create: true }, readMounts());

async function ask(question: PathQuestion, mounts: readonly MountEntry[]): Promise<FoundPath | FailedPath> {
  const path = await pathOnShare(question.path, mounts);
  const entry = path === undefined ? undefined : mountOf(mounts, path);
  if (path === undefined || entry === undefined) return await examineNow(question, mounts);
  const isAutomount = entry.type === 'autofs';
  const found = await askHelper(isAutomount ? path : entry.id, { type: 'examine', ...question });
  if (found.kind !== 'failed' || found.share !== undefined) return found;
  if (isAutomount) return { kind: 'failed', cause: 'unmounted', share: absentShare(path, entry) };
  const mount = pathMount(entry, path);
  return { ...found, mount, share: mount?.from };
}

/** A dangling link holds no data, but no directory can be created in its place either. */
export const isDanglingLink = (found: FoundPath | FailedPath): boolean =>
  found.kind === 'failed' && found.cause === 'ENOENT' && found.share === undefined;

export const describeCause = (cause: string): string => (cause === 'hanging' ? 'does not answer' : `fails (${cause})`);

function describeFailure(path: string, { cause, share }: FailedPath): string {
  if (cause === 'unmounted') return `${share} is not mounted at ${path}`;
  if (share === undefined) return `cannot read ${path} (${cause})`;
  return `the share ${share} at ${path} ${describeCause(cause)}`;
}

/** An empty directory inside a local mount does not count, since a share may be missing there. Neither does a mount like /var. */
function isShare(found: FoundPath | FailedPath): boolean {
  const { mount } = found;
  if (mount === undefined || mount.isNetwork || found.kind === 'failed') return mount?.isNetwork === true;
  return mount.point === found.path || (found.kind === 'data' && !isMachinePath(mount.point));
}

export const reportShare = (path: string, found: FoundPath | FailedPath): ShareReport =>
  found.kind === 'failed'
    ? { path, problem: describeFailure(path, found) }
    : { path, ...(found.mount && { from: found.mount.from, isShare: isShare(found) }) };

const bootId = (): string => readText('/proc/sys/kernel/random/boot_id') ?? hostname();

/** A path that cannot be examined counts as data, like an unreadable directory. */
export async function inspectPath(path: string): Promise<PathState> {
  const found = await ask({ path, limit: MAX_COUNTED }, readMounts());
  const mount = found.mount &&
    isShare(found) && { mount: { from: found.mount.from, isNetwork: found.mount.isNetwork } };
  const unknown = { identity: `${bootId()} ${hostname()}`, ...mount };
  if (isDanglingLink(found)) return { kind: 'missing', summary: 'missing', ...unknown };
  if (found.kind === 'failed') {
    const failure = found.cause === 'unmounted' ? 'unmounted' : 'unreadable';
    return { kind: 'data', summary: failure, failure, ...unknown };
  }
  const { kind, file } = found;
  if (file === undefined) return { kind, summary: kind, ...unknown };
  const known = { kind, identity: `${bootId()} ${file.id}`, ...mount };
  if (kind !== 'data') return { ...known, summary: kind === 'special' ? 'a socket or device' : kind };
  const count = file.entries;
  const entries = count === 1 ? '1 entry' : `${count}${count === MAX_COUNTED ? ' or more' : ''} entries`;
  const what = file.isFile ? 'a file' : count === undefined ? 'unreadable' : entries;
  return { ...known, summary: `${what}, changed ${formatTime(file.changedMs, { unit: 'minute' })}` };
}
