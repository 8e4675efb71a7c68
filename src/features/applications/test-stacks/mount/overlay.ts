import { existsSync } from 'node:fs';
import { chmod, chown, mkdir, realpath, rename, rm, stat, symlink, utimes } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { basename, dirname, join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { readMounts } from '#adapters/host/mounts.ts';
import { tryProgram } from '#adapters/process/run-program.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';

// Programs mount and unmount, because those system calls wait for the file systems below, and one of them waits for the agent.

/**
 * Tried in this order, since older kernels refuse some. With `redirect_dir` and `metacopy`, a rename or a change of owner copies no
 * content. `index` keeps hard links joined after a write, and `xino` keeps inode numbers stable and distinct.
 * Without `volatile`, an unmount would flush the disk that real tasks use.
 */
const FEATURES = [',redirect_dir=on,metacopy=on,index=on,xino=on,volatile', ',redirect_dir=on,metacopy=on,xino=on', ''];
/** The names are relative to the private directory, because a path may contain the commas and colons that separate options. */
const LAYERS = 'nodev,lowerdir=lower,upperdir=upper,workdir=work';
const XATTR_BYTES = 64 * 1024;

/** Every call is asynchronous, since `from` may be a share that hangs, or a mount that waits for the agent. */
async function copyAttributes(from: string, to: string): Promise<void> {
  const { uid, gid, mode, atimeMs, mtimeMs } = await stat(from);
  await chown(to, uid, gid);
  const libc = (createRequire(import.meta.url)('koffi') as typeof import('koffi')).load(null);
  const call = async (prototype: string, ...args: unknown[]): Promise<number> =>
    Number(await promisify(libc.func(prototype).async)(...args));
  const bytes = Buffer.alloc(XATTR_BYTES);
  const listBytes = await call('long listxattr(str, void *, size_t)', from, bytes, XATTR_BYTES);
  for (const name of bytes.toString('utf8', 0, Math.max(0, listBytes)).split('\0')) {
    if (!/^(user\.|system\.posix_acl_)/.test(name)) continue;
    const length = await call('long getxattr(str, str, void *, size_t)', from, name, bytes, XATTR_BYTES);
    if (length >= 0) await call('int setxattr(str, str, void *, size_t, int)', to, name, bytes, length, 0);
  }
  await chmod(to, mode & 0o7777);
  await utimes(to, atimeMs / 1000, mtimeMs / 1000);
}

/** Mounts a writable view of `lower` at the existing directory `target`. Changes are stored in `privateDir`. */
export async function mountOverlay(lower: string, privateDir: string, target: string): Promise<void> {
  const [link, upper, work] = [join(privateDir, 'lower'), join(privateDir, 'upper'), join(privateDir, 'work')];
  await mkdir(work, { recursive: true, mode: 0o700 });
  await rm(link, { force: true });
  await symlink(resolve(lower), link);
  // The overlay's top directory has the attributes of the upper one.
  if (!existsSync(upper)) {
    await mkdir(`${upper}.new`, { recursive: true });
    await copyAttributes(lower, `${upper}.new`);
    await rename(`${upper}.new`, upper);
  }
  let problem = '';
  for (const features of FEATURES) {
    // A volatile mount leaves a mark here that refuses the next mount.
    await rm(join(work, 'work'), { recursive: true, force: true });
    const argv = ['mount', '-n', '-t', 'overlay', '-o', LAYERS + features, 'task-org', resolve(target)];
    const { failure, stderr } = await tryProgram(argv, { cwd: privateDir });
    if (failure === undefined) return;
    problem = stderr.split('\n')[0] || failure.error.message;
  }
  throw new TaskOrgError('internal', `cannot mount an overlay over ${lower}: ${problem}`, {
    hint: 'the peer must run as root, with its data directory on a local file system such as ext4 or XFS; dmesg has the reason',
  });
}

/** Unmounts everything at or below `dir`, including dead FUSE mounts. Throws if a mount remains. */
export async function unmountBelow(dir: string): Promise<void> {
  // `dir` itself may be a mount that does not answer.
  const top = join(await realpath(dirname(dir)).catch(() => dirname(resolve(dir))), basename(dir));
  const mounted = (): string[] => readMounts().flatMap(({ point }) => (isWithin(point, top) ? point : []));
  // A mount can hide another, which then goes in the next round.
  for (let points = mounted(); points.length > 0;) {
    const { stderr } = await tryProgram(['umount', '-n', '-i', '-l', '--no-canonicalize', ...points.toReversed()]);
    const left = mounted();
    if (left.length >= points.length) throw new TaskOrgError('internal', `cannot unmount ${left[0]}: ${stderr.trim()}`);
    points = left;
  }
}
