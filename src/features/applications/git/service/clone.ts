import { existsSync } from 'node:fs';
import { mkdir, readdir, readFile, rm, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { Commit } from '#features/applications/stack-updates/model.ts';
import { type GitOptions, git } from '../git-program.ts';
import { type Credentials, GIT_LIMITS, type Repository } from '../model.ts';
import { protocolOf } from '../url.ts';
import { adviceFor, causeOf } from './advice.ts';

const FETCH_TIMEOUT_MS = 10 * 60_000;
/** Each fetch adds a pack. The clone is made again at this number, which costs less than a repack of a shallow clone. */
const MAX_PACKS = 50;
const SHA1_LENGTH = 40;
const FOLLOWED = 'refs/followed';
/** The host's key is stored under this name, so that the pin does not depend on how the URL writes the host. */
const HOST_ALIAS = 'git-server';
const SSH_OPTIONS = [
  ...['BatchMode=yes', 'IdentitiesOnly=yes', 'IdentityAgent=none', 'ConnectTimeout=20', 'ServerAliveInterval=20'],
  ...[
    'UserKnownHostsFile=known_hosts',
    'GlobalKnownHostsFile=/dev/null',
    `HostKeyAlias=${HOST_ALIAS}`,
    'LogLevel=ERROR',
  ],
  ...['HashKnownHosts=no', 'CheckHostIP=no', 'UpdateHostKeys=no', 'StrictHostKeyChecking=accept-new'],
];
/** The token reaches git through the environment, which other users cannot read. */
const TOKEN_HELPER = '!f() { printf "username=%s\\npassword=%s\\n" "$GIT_USER" "$GIT_TOKEN"; }; f';

/** This machine's shallow clone of one ref. It is only a cache: deleting it costs one download. */
export class Clone {
  readonly directory: string;
  readonly gitDir: string;
  readonly #repository: Repository;
  readonly #credentials: Credentials;
  readonly #signal: AbortSignal;

  constructor(base: string, repository: Repository, credentials: Credentials, signal: AbortSignal) {
    this.directory = join(base, repository.name);
    this.gitDir = join(this.directory, 'git');
    this.#repository = repository;
    this.#credentials = credentials;
    this.#signal = signal;
  }

  #git(args: readonly string[], options: GitOptions = {}): Promise<string> {
    const env = { GIT_DIR: this.gitDir, ...options.env };
    return git(args, { cwd: this.directory, signal: this.#signal, ...options, env });
  }

  #read(name: string): Promise<string | undefined> {
    return readFile(join(this.directory, name), 'utf8').catch(ignoreEnoent);
  }

  /** An unchanged file is not written, so that a poll leaves the disk idle. */
  async #provide(name: string, text = ''): Promise<void> {
    if (((await this.#read(name)) ?? '') !== text) await writeFile(join(this.directory, name), text, { mode: 0o600 });
  }

  async #remote(args: readonly string[], options: GitOptions = {}): Promise<string> {
    const { url, ca, hostKey, username = 'git' } = this.#repository;
    const { sshKey, token } = this.#credentials;
    const protocol = protocolOf(url);
    await mkdir(this.directory, { recursive: true, mode: 0o700 });
    await this.#provide('key', sshKey);
    await this.#provide('ca.pem', ca);
    await this.#provide('known_hosts', hostKey && `${HOST_ALIAS} ${hostKey}\n`);
    const ssh = `ssh -F /dev/null -i key ${SSH_OPTIONS.map((option) => `-o ${option}`).join(' ')}`;
    const isWeb = protocol !== 'ssh';
    return await this.#git(args, {
      ...options,
      isRemote: true,
      env: {
        GIT_ALLOW_PROTOCOL: protocol,
        GIT_SSH_COMMAND: ssh,
        GIT_SSH_VARIANT: 'ssh',
        GIT_USER: username,
        GIT_TOKEN: token ?? '',
        // Plain HTTP is only for this machine, so a proxy must not see it.
        ...(protocol === 'http' && { no_proxy: '*', NO_PROXY: '*' }),
      },
      settings: [
        // Another server, to which this one redirects, does not get the token.
        ...(isWeb && token !== undefined ? [`credential.${new URL(url).origin}.helper=${TOKEN_HELPER}`] : []),
        ...(ca === undefined ? [] : [`http.sslCAInfo=${join(this.directory, 'ca.pem')}`]),
      ],
    }).catch((cause: TaskOrgError) => {
      const hint = cause.hint ?? adviceFor(this.#repository, cause.message);
      throw new TaskOrgError(cause.code, cause.message, { cause, hint });
    });
  }

  /** Asks the server what the ref names now. If no host key is pinned yet, `offeredHostKey` has the server's afterwards. */
  async poll(): Promise<string> {
    const { url, ref } = this.#repository;
    const lines = (await this.#remote(['ls-remote', '--', url, ref])).split('\n');
    const [id] = lines.map((line) => line.split('\t')).find(([, name]) => name === ref) ?? [];
    if (id !== undefined) return id;
    const [, kind, name] = /^refs\/(heads|tags)\/(.*)/.exec(ref) ?? [];
    throw new TaskOrgError(
      'not_found',
      `the server has no ${kind ? `${kind === 'tags' ? 'tag' : 'git branch'} ${name}` : 'default branch'}`,
      {
        hint: `push it, or name another: task-org git set ${this.#repository.name} --branch NAME`,
      },
    );
  }

  async offeredHostKey(): Promise<string | undefined> {
    return (await this.#read('known_hosts'))?.split('\n')[0]?.slice(HOST_ALIAS.length + 1) || undefined;
  }

  /** What the ref named at the last fetch. Undefined without a usable clone. */
  async head(): Promise<{ id: string; commit: Commit } | undefined> {
    const format = ['log', '-1', '--no-show-signature', '--encoding=UTF-8', '--format=%H %s', FOLLOWED];
    const answers = await Promise.all([this.#git(['rev-parse', '--verify', FOLLOWED]), this.#git(format)]).catch(
      () => {},
    );
    if (answers === undefined) return undefined;
    const [, id = '', subject = ''] = /^(\S*) ?(.*)/.exec(answers[1]) ?? [];
    const text = subject.replace(/\p{Cc}/gu, ' ');
    return {
      id: answers[0].trim(),
      commit: { id, subject: (text.length > 72 ? `${text.slice(0, 69)}...` : text).toWellFormed() },
    };
  }

  async #packSizes(): Promise<number[]> {
    const directory = join(this.gitDir, 'objects/pack');
    const names = ((await readdir(directory).catch(ignoreEnoent)) ?? []).filter((name) => /^tmp_|\.pack$/.test(name));
    return await Promise.all(names.map(async (name) => (await stat(join(directory, name))).size));
  }

  discard(): Promise<void> {
    return rm(this.gitDir, { recursive: true, force: true });
  }

  async #isWorn(): Promise<boolean> {
    const packs = await this.#packSizes();
    return packs.length >= MAX_PACKS || packs.reduce((sum, size) => sum + size, 0) > GIT_LIMITS.sizeBytes;
  }

  #download(options: GitOptions = {}): Promise<string> {
    const { url, ref } = this.#repository;
    const flags = ['--quiet', '--depth=1', '--no-tags', '--no-recurse-submodules'];
    return this.#remote(['fetch', ...flags, '--', url, `+${ref}:${FOLLOWED}`], {
      ...options,
      maxFileBytes: GIT_LIMITS.sizeBytes,
    });
  }

  /** Updates an existing clone with one connection, where `poll` and `fetch` need two. Returns the new head, or undefined if those have to do it. Throws if the login is refused. */
  async refresh(): ReturnType<Clone['head']> {
    if (!existsSync(this.gitDir) || (await this.#isWorn())) return undefined;
    try {
      await this.#download();
      return await this.head();
    } catch (error) {
      // A poll would be a second refused login, and servers block a machine after a few.
      const cause = causeOf((error as Error).message);
      if (cause === 'login' || cause === 'deploy-key') throw error;
      // While the server is down, the clone still serves the stacks that wait.
      const names = await readdir(this.gitDir, { recursive: true });
      if (names.some((name) => /\.lock$|\/tmp_/.test(name))) await this.discard();
      return undefined;
    }
  }

  /** Downloads the ref's commit without its history, whether or not it descends from the last one. `id` is from `poll`. */
  async fetch(id: string): Promise<void> {
    const { sizeBytes } = GIT_LIMITS;
    // The clone must have the server's hash function, whichever is git's default. The length of an id tells which that is.
    if ((await this.#isWorn()) || (await this.head())?.id.length !== id.length) {
      await this.discard();
      const env = { GIT_DEFAULT_HASH: id.length === SHA1_LENGTH ? 'sha1' : 'sha256' };
      await this.#git(['init', '--quiet', '--bare', '--template='], { env });
    }
    await this.#download({ timeoutMs: FETCH_TIMEOUT_MS }).catch(async (error: unknown) => {
      const isTooLarge = (await this.#packSizes()).some((size) => size >= sizeBytes);
      // An interrupted fetch leaves lock files and a partial pack.
      await this.discard();
      if (!isTooLarge) throw error;
      throw new TaskOrgError('too_large', `its commit is larger than ${formatBytes(sizeBytes)}`, {
        hint: 'keep the stacks in a repository of their own',
      });
    });
  }
}
