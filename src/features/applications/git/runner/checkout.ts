import { existsSync, lstatSync, readFileSync, realpathSync, statSync } from 'node:fs';
import { copyFile, mkdir, realpath, rm } from 'node:fs/promises';
import { basename, dirname, join, relative } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { formatBytes } from '#model/human-units.ts';
import { type GitOptions, git } from '../git-program.ts';
import { GIT_LIMITS } from '../model.ts';
import type { Source } from './protocol.ts';
import { decryptInPlace, ENCRYPTED_SUFFIXES, isEncrypted } from './sops.ts';

export interface Entry {
  /** It is absolute. */
  readonly path: string;
  readonly mode: string;
  readonly id: string;
  readonly sizeBytes: number;
}

const [SUBMODULE, LINK] = ['160000', '120000'];
/** Git's filters store these in place of a file's content, and only a clone that has the filter gets the content back. */
const FILTERED = [
  {
    start: 'version https://git-lfs.github.com/spec/',
    what: 'stored with Git LFS, which is not fetched',
    hint: 'commit the file itself',
  },
  {
    start: '\0GITCRYPT\0',
    what: 'encrypted with git-crypt, which the cluster cannot decrypt',
    hint: 'encrypt it with SOPS instead, or keep it out of git',
  },
];

/** The loader reads files synchronously. It is stopped with this, and runs again once the file is decrypted. */
class StillEncrypted extends Error {}

const refusal = (message: string, hint: string): TaskOrgError => new TaskOrgError('invalid_input', message, { hint });

/** The files of a commit. They are read only through this class, which lets no path or link lead out of them. */
export class Checkout {
  readonly root: string;
  readonly entries: readonly Entry[];
  /** The files that are now in plain text. */
  readonly decrypted = new Set<string>();
  readonly source: Source;

  private constructor(source: Source, root: string, entries: readonly Entry[]) {
    this.source = source;
    this.root = root;
    this.entries = entries;
  }

  /** Replaces whatever is in the root's parent directory. */
  static async create(source: Source): Promise<Checkout> {
    const { gitDir, commit } = source;
    await rm(dirname(source.root), { recursive: true, force: true });
    await mkdir(source.root, { recursive: true });
    const root = await realpath(source.root);
    const listing = await git(['ls-tree', '-r', '-l', '-z', commit], { cwd: root, env: { GIT_DIR: gitDir } });
    const entries = [...listing.matchAll(/(\d+) \w+ (\w+) +(\S+)\t([^\0]*)\0/g)].map(
      ([, mode = '', id = '', size, path = '']) => ({ path: join(root, path), mode, id, sizeBytes: Number(size) || 0 }),
    );
    const { files, sizeBytes } = GIT_LIMITS;
    if (entries.length > files || entries.reduce((sum, entry) => sum + entry.sizeBytes, 0) > sizeBytes)
      throw new TaskOrgError('too_large', `its commit has more than ${files} files or ${formatBytes(sizeBytes)}`, {
        hint: 'keep the stacks in a repository of their own',
      });
    const checkout = new Checkout(source, root, entries);
    await checkout.git(['read-tree', '--reset', '-u', commit]);
    return checkout;
  }

  git(args: readonly string[], options: GitOptions = {}): Promise<string> {
    const env = { GIT_DIR: this.source.gitDir, GIT_WORK_TREE: this.root, GIT_INDEX_FILE: this.scratch('.index') };
    return git(args, { cwd: this.root, env, ...options });
  }

  /** A path beside the files. `name` starts with a dot, as no repository's name does. */
  scratch(name: string): string {
    return join(dirname(this.root), name);
  }

  nameOf(path: string): string {
    return relative(this.root, path) || '.';
  }

  /** Resolves the links in a path. Returns undefined if git has nothing there. Throws invalid_input if it leads out. */
  locate(path: string): string | undefined {
    const real = isWithin(path, this.root) && existsSync(path) ? realpathSync(path) : undefined;
    if (!isWithin(real ?? path, this.root))
      throw refusal(
        `${isWithin(path, this.root) ? this.nameOf(path) : path} leads out of the repository`,
        'move that file into it',
      );
    const submodule = this.entries.find(
      (one) => one.mode === SUBMODULE && (isWithin(real ?? path, one.path) || (real && isWithin(one.path, real))),
    );
    if (submodule !== undefined)
      throw refusal(`${this.nameOf(submodule.path)} is a submodule, which is not fetched`, 'commit its files instead');
    return real;
  }

  /** Creates a directory that git does not have, and returns its real path. No link on the way may lead out. */
  async createDirectory(path: string): Promise<string> {
    const existing = this.locate(path);
    if (existing !== undefined) return existing;
    const real = join(await this.createDirectory(dirname(path)), basename(path));
    await mkdir(real);
    return real;
  }

  /** The files at and below a path that `locate` has returned. */
  below(real: string): Entry[] {
    return this.entries.filter(({ path }) => isWithin(path, real));
  }

  /** Returns undefined unless git has a file there. Call it inside `decrypting`. */
  read(path: string): Buffer | undefined {
    const real = this.locate(path);
    if (real === undefined || !statSync(real).isFile()) return undefined;
    const bytes = readFileSync(real);
    const filter = FILTERED.find(({ start }) => bytes.toString('latin1', 0, start.length) === start);
    if (filter !== undefined) throw refusal(`${this.nameOf(real)} is ${filter.what}`, filter.hint);
    if (!this.decrypted.has(real) && isEncrypted(bytes)) throw new StillEncrypted(real);
    return bytes;
  }

  /** Returns the encrypted file that takes the place of `path`, if git lacks that. */
  standIn(path: string): string | undefined {
    const isFile = (real: string | undefined): boolean => real !== undefined && this.below(real)[0]?.path === real;
    if (this.below(this.locate(path) ?? path).length > 0) return undefined;
    return ENCRYPTED_SUFFIXES.map((suffix) => path + suffix).find((one) => isFile(this.locate(one)));
  }

  /** Like `read`, for a result of `standIn`. Any other encryption than that of SOPS would reach the service as it is. */
  readStandIn(path: string): Buffer | undefined {
    const bytes = this.read(path);
    if (this.decrypted.has(this.locate(path) ?? path)) return bytes;
    throw refusal(`${this.nameOf(path)} is not encrypted with SOPS`, 'encrypt it with sops, or give it another name');
  }

  /** The files at and below a path that git has although `.gitignore` excludes them. */
  async forcedFiles(real: string): Promise<string[]> {
    const args = [
      'ls-files',
      '-z',
      '--cached',
      '--ignored',
      '--exclude-standard',
      '--',
      `:(literal)${this.nameOf(real)}`,
    ];
    return (await this.git(args)).split('\0').flatMap((name) => (name ? join(this.root, name) : []));
  }

  /** Runs `work`, and runs it again after each file that had to be decrypted for it. */
  async decrypting<T>(work: () => T | Promise<T>): Promise<T> {
    for (;;)
      try {
        return await work();
      } catch (error) {
        if (!(error instanceof StillEncrypted)) throw error;
        await decryptInPlace(error.message, this.nameOf(error.message), this.source.sopsKey);
        this.decrypted.add(error.message);
      }
  }

  /** Decrypts the files of a bind, and refuses those whose content git lacks. A stand-in in it is also written under its plain name. */
  async prepareBind(real: string): Promise<void> {
    for (const { path } of this.below(real).filter(({ mode }) => mode !== LINK)) {
      await this.decrypting(() => this.read(path));
      const suffix = ENCRYPTED_SUFFIXES.find((one) => path.endsWith(one));
      const plain = suffix && path !== real && this.decrypted.has(path) && path.slice(0, -suffix.length);
      if (plain && lstatSync(plain, { throwIfNoEntry: false }) === undefined) await copyFile(path, plain);
    }
  }
}
