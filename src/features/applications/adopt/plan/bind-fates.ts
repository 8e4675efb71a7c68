import { isAbsolute } from 'node:path';
import { isMachinePath } from '#model/bind-imports.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { isDataPath, overlaps } from '#model/host-paths.ts';
import type { MountKind } from '#model/mount-kinds.ts';
import type { TreeSize } from '../copy/mirror.ts';
import { isMeantFor, type OtherUser } from './other-users.ts';
import { isBelow, isParentOfApplications, type PathUse } from './parents.ts';

// Decides what becomes of each bind of a project. The only I/O is through `BindContext.measure`.

/** Larger read-only paths stay on the machine, because every `up` reads and uploads a copied path. */
const MAX_COPIED = {
  absolute: { files: 10_000, bytes: 256 * 1024 ** 2 },
  relative: { files: 100_000, bytes: 1024 ** 3 },
};

export interface FoundBind {
  readonly path: string;
  /** The path as the adoption's choices store it. It is relative if the Compose files give a relative path. */
  readonly storedAs: string;
  /** The kind that the user chose with `x-task-org.mounts` or `--storage`. */
  readonly chosen?: MountKind | undefined;
  /** The path with symbolic links resolved. */
  readonly realPath: string;
  readonly kind: 'directory' | 'file' | 'missing' | 'special';
  readonly isWritten: boolean;
  readonly isOnNetwork: boolean;
  readonly hasMountInside?: boolean;
  /** The bind belongs to a global service, or propagates mounts. */
  readonly isPerMachine: boolean;
}

/** A bind, or a Docker volume with its directory as the path. */
export type Shareable = FoundBind & { readonly dockerVolume?: string };

export interface BindContext {
  /** The project's Compose files. */
  readonly files: readonly string[];
  /** The project's own mounts. */
  readonly own: readonly PathUse[];
  readonly others: readonly OtherUser[];
  /** By the path of a bind that others use too: the shared folder that has it, or why none can. */
  readonly sharing?: ReadonlyMap<
    string,
    { readonly folder: { readonly name: string } } | { readonly obstacle: string }
  >;
  /** This machine's live folders, and the shared folders that will be live. */
  readonly live?: readonly string[];
  /** The peer's, with symbolic links resolved. */
  readonly dataDir?: string;
  /** The largest size at which a folder fits on both this machine and a second machine. */
  readonly maxBytes: (storedAs: string) => number;
  readonly measure: (realPath: string) => Promise<TreeSize>;
}

export interface BindFate {
  readonly bind: FoundBind;
  /** `inside` means that the bind is part of an enclosing folder's volume, and `folder` that it is part of a shared folder's. */
  readonly as: MountKind | 'host' | 'inside' | 'folder';
  readonly reason: string;
  readonly size?: TreeSize | undefined;
  readonly lacksSpace?: true;
}

const CHOSEN = 'as you chose';

export const staysOnHost = (as: BindFate['as'] | undefined): boolean =>
  as === 'host' || as === 'pinned' || as === 'shared';

/** Whether `inner` is in `outer` both as written and on the disk. A symbolic link may lead out of a folder. */
const contains = (outer: FoundBind, inner: FoundBind): boolean =>
  isWithin(inner.path, outer.path) && inner.realPath === outer.realPath + inner.path.slice(outer.path.length);

export async function decideFates(binds: readonly FoundBind[], ctx: BindContext): Promise<BindFate[]> {
  const fates: BindFate[] = [];
  // Enclosing folders come first.
  for (const bind of binds.toSorted((a, b) => a.path.length - b.path.length)) {
    const sharing = ctx.sharing?.get(bind.path);
    if (sharing !== undefined && 'folder' in sharing) {
      fates.push({ bind, as: 'folder', reason: `in ${sharing.folder.name}, with other projects` });
      continue;
    }
    const outer = fates.find(
      (one) =>
        one.as !== 'inside' &&
        one.as !== 'folder' &&
        !isMachinePath(one.bind.path) &&
        contains(one.bind, bind) &&
        !(staysOnHost(one.as) && otherBelow(one.bind, ctx)),
    );
    if (outer?.as === 'replicated') fates.push({ bind, as: 'inside', reason: `part of ${outer.bind.storedAs}` });
    else if (
      outer !== undefined &&
      isWritten(outer.bind, binds) &&
      (bind.isWritten || outer.bind.isWritten) &&
      !staysOnHost(bind.chosen)
    ) {
      if (bind.chosen !== undefined && staysOnHost(outer.as))
        throw new TaskOrgError(
          'refused',
          `${bind.storedAs} cannot be ${bind.chosen}: it is in ${outer.bind.storedAs}, which stays on the machine`,
          {
            hint: 'give both the same kind',
          },
        );
      fates.push({ bind, as: outer.as, reason: `part of ${outer.bind.storedAs}` });
    } else fates.push(await decide(bind, binds, ctx));
  }
  return fates;
}

const isWritten = (bind: FoundBind, all: readonly FoundBind[]): boolean =>
  all.some((one) => one.isWritten && contains(bind, one));

/** Returns a project whose files are below the bind, if the bind is a tool's mount of their parent. */
function otherBelow({ realPath: folder }: FoundBind, { own, others }: BindContext): OtherUser | undefined {
  const other = others.find(
    ({ realPath, projectDirectory = '', project, isRunning, isWritten }) =>
      (isRunning || project !== undefined) &&
      ((isWritten && isBelow(realPath, folder)) || isBelow(projectDirectory, folder)),
  );
  return other && isParentOfApplications(folder, [...own, ...others]) ? other : undefined;
}

async function decide(bind: FoundBind, all: readonly FoundBind[], ctx: BindContext): Promise<BindFate> {
  const isRelative = !isAbsolute(bind.storedAs);
  const { chosen } = bind;
  if (chosen !== undefined && staysOnHost(chosen)) return { bind, as: chosen, reason: CHOSEN };
  if (chosen === undefined && bind.isOnNetwork && !bind.isPerMachine)
    return { bind, as: 'shared', reason: 'it is on a network file system' };
  // Only this machine has the live folders below such a parent.
  const below = chosen === undefined && !bind.isPerMachine && isDataPath(bind.path) && otherBelow(bind, ctx);
  if (below) return { bind, as: 'pinned', reason: `it contains a folder of ${below.project ?? below.who}` };
  const live = ctx.live?.find((one) => overlaps(one, bind.realPath));
  if (live !== undefined && chosen === undefined && !bind.isPerMachine && isDataPath(bind.path))
    return { bind, as: 'pinned', reason: `it uses the live folder ${live}` };
  const obstacle = obstacleTo(bind, all, ctx);
  if (obstacle !== undefined && chosen !== undefined)
    throw new TaskOrgError('refused', `${bind.storedAs} cannot be ${chosen}: ${obstacle}`, {
      hint:
        chosen === 'live' && obstacleTo(bind, all, { ...ctx, others: [] }) === undefined
          ? 'stop that container, run adopt again, and then start it; to keep the folder through a reboot, it must bind the parent directory with rslave'
          : 'change that, or give it another kind',
    });
  if (obstacle !== undefined) return { bind, as: 'host', reason: obstacle };
  const size = bind.kind === 'missing' ? undefined : await ctx.measure(bind.realPath);
  const { files = 0, bytes = 0 } = size ?? {};
  const holdsProject = ctx.files.some((file) => isWithin(file, bind.path));
  if (chosen === 'live') return { bind, size, as: 'replicated', reason: 'live, as you chose' };
  // A single file is delivered like a project file. A service's writes to the file are still replicated.
  if (chosen === 'copied' || chosen === 'replicated')
    return { bind, size, as: bind.kind === 'file' || holdsProject ? 'copied' : chosen, reason: CHOSEN };
  if (isWritten(bind, all) && bind.kind !== 'file' && !holdsProject)
    return bytes > ctx.maxBytes(bind.storedAs)
      ? { bind, size, as: 'host', reason: 'there is no space for it on two machines', lacksSpace: true }
      : { bind, size, as: 'replicated', reason: 'a folder that is written to' };
  const limit = MAX_COPIED[isRelative ? 'relative' : 'absolute'];
  if (files > limit.files || bytes > limit.bytes)
    return { bind, size, as: 'host', reason: 'too large to deliver with each up' };
  if (bind.kind === 'missing' && !isRelative) return { bind, as: 'host', reason: 'it does not exist' };
  const what = holdsProject ? "the project's folder" : 'a file that may be written';
  return { bind, size, as: 'copied', reason: isWritten(bind, all) ? what : 'only read' };
}

function obstacleTo(
  bind: FoundBind,
  all: readonly FoundBind[],
  { own, others, dataDir, sharing }: BindContext,
): string | undefined {
  const parts = all.filter((one) => contains(bind, one));
  const written = isWritten(bind, all);
  if (bind.kind === 'special' || isMachinePath(bind.path) || isMachinePath(bind.realPath))
    return 'it belongs to the machine';
  if (dataDir !== undefined && isWithin(dataDir, bind.realPath)) return "the peer's data directory is in it";
  const left = parts.find(({ chosen }) => staysOnHost(chosen));
  if (left !== undefined) return `${left.storedAs} in it is ${left.chosen}`;
  if (parts.some((one) => one.isOnNetwork) && bind.chosen === undefined) return 'it is on a network file system';
  // A live folder would hide that mount.
  if (bind.hasMountInside && bind.chosen === undefined) return 'another file system is mounted in it';
  if (parts.some((one) => one.isPerMachine)) return 'each machine has its own';
  if (parts.some((one) => one.kind === 'special')) return 'a socket or device in it is mounted';
  const uses = [...own, ...others];
  const users = others.filter((one) => (written || one.isWritten) && isMeantFor(one, bind.realPath, uses));
  // By choosing a kind, the user may leave other containers with the old files, unless they would use the files during the copy.
  const other =
    users.find((one) => one.isRunning && (!written || isWithin(one.realPath, bind.realPath))) ??
    users.find((one) => bind.chosen === undefined && (one.isRunning || one.project !== undefined));
  const unshared = sharing?.get(bind.path);
  if (other !== undefined)
    return `${other.who} uses it too${unshared && 'obstacle' in unshared ? `, and ${unshared.obstacle}` : ''}`;
  const alias = all.find(
    (one) =>
      !contains(bind, one) &&
      !contains(one, bind) &&
      !isMachinePath(one.path) &&
      overlaps(one.realPath, bind.realPath) &&
      (written || one.isWritten),
  );
  return alias && `${alias.storedAs} leads to the same files`;
}
