import { hash } from 'node:crypto';
import { chmod, chown, lstat, mkdir, readdir, rename, rm, rmdir, statfs, writeFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { serialQueue } from '#driver/serial-queue.ts';
import { TaskOrgError } from '#model/errors.ts';

const TMPFS_MAGIC = 0x01021994;

export interface SecretFile {
  /** Relative to the replica's directory. */
  readonly name: string;
  readonly value: Uint8Array;
  readonly mode: number;
  readonly uid: number | undefined;
  readonly gid: number | undefined;
}

/** One peer's decrypted files, in a directory per replica. They are written to tmpfs or not at all. */
export class SecretFiles {
  readonly roots: readonly string[];
  readonly #exclusively = serialQueue();

  constructor(dataDir: string, parents = ['/run', process.env.XDG_RUNTIME_DIR, '/dev/shm']) {
    this.roots = parents.flatMap((parent) =>
      parent ? join(parent, `task-org-secrets-${hash('sha256', dataDir).slice(0, 16)}`) : [],
    );
  }

  /** Returns the directory, which only `owner` (by default the peer's user) can enter. */
  write(replica: string, files: readonly SecretFile[], owner?: number): Promise<string> {
    return this.#exclusively(async () => {
      const root = await this.#root();
      // Built aside: the previous directory belongs to the task's user, who may have put links in it.
      const staging = join(root, '.new');
      await rm(staging, { recursive: true, force: true });
      await mkdir(staging, { mode: 0o700 });
      for (const file of files) await writeOne(join(staging, file.name), file);
      if (owner !== undefined) await chown(staging, owner, -1);
      const directory = join(root, encodeURIComponent(replica));
      await rm(directory, { recursive: true, force: true });
      await rename(staging, directory);
      return directory;
    });
  }

  /** Removes the files of replicas that are not to be kept. Returns how many remain. */
  sweep(keep: (replica: string) => boolean): Promise<number> {
    return this.#exclusively(async () => {
      let kept = 0;
      for (const root of this.roots) {
        if (!(await isOwnDirectory(root))) continue;
        for (const name of await readdir(root))
          if (keep(decodeURIComponent(name))) kept++;
          else await rm(join(root, name), { recursive: true, force: true });
        if (kept === 0) await rmdir(root);
      }
      return kept;
    });
  }

  async #root(): Promise<string> {
    for (const root of this.roots) {
      if ((await statfs(dirname(root)).catch(() => undefined))?.type !== TMPFS_MAGIC) continue;
      await mkdir(root, { mode: 0o700 }).catch(() => {});
      if (!(await isOwnDirectory(root))) continue;
      await chmod(root, 0o711);
      return root;
    }
    throw new TaskOrgError('runtime_failed', 'this machine has no writable tmpfs for secrets', {
      hint: 'mount one at /dev/shm',
    });
  }
}

const isOwnDirectory = (path: string): Promise<boolean> =>
  lstat(path).then(
    (stat) => stat.isDirectory() && stat.uid === process.getuid?.(),
    () => false,
  );

async function writeOne(path: string, { value, mode, uid = -1, gid = -1 }: SecretFile): Promise<void> {
  await mkdir(dirname(path), { recursive: true });
  await chmod(dirname(path), 0o755);
  await writeFile(path, value, { flag: 'wx' });
  await chmod(path, mode);
  await chown(path, uid, gid).catch((cause: unknown) => {
    throw new TaskOrgError('invalid_input', 'the peer may not set the owner of a secret or config', {
      cause,
      hint: 'run it as root, or leave out uid and gid; in a Compose file, set mode: 0444',
    });
  });
}
