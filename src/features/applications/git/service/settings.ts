import { createHash, X509Certificate } from 'node:crypto';
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join, posix } from 'node:path';
import { tryProgram } from '#adapters/process/run-program.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ApiContext } from '#services/api/context.ts';
import { firstFiring } from '#features/compute/jobs/core.ts';
import { linksOf } from '../core/link-state.ts';
import { openCredentials, sealCredentials } from '../credentials.ts';
import { INSTALL_HINT } from '../git-program.ts';
import { fetchStates, POLL, type Policy, type Repository, repositories } from '../model.ts';
import type { RepositoryChange, RepositoryView } from '../schemas.ts';
import { protocolOf } from '../url.ts';
import { withEnvironment } from './environment.ts';

// Checks a repository's settings, and turns them into its record and back.

const REF = /^(HEAD|refs\/(heads|tags)\/(?!-|.*(\.\.|@\{|\/\/|[/.]$))[^\p{Cc} ~^:?*[\\]+)$/u;
const HOST_KEY = /(?:^|\s)((?:ssh|ecdsa)-[\w@.-]+ [A-Za-z0-9+/]+=*)(?:\s|$)/;
const DEFAULTS: Omit<Repository, 'name' | 'url' | 'sealed'> = {
  ref: 'HEAD',
  paths: [],
  pollMs: POLL.defaultMs,
  policy: {},
};

const invalid = (message: string): TaskOrgError => new TaskOrgError('invalid_input', message);

export function checkPolicy({ window }: Policy, now: number): void {
  if (window) firstFiring(window, now);
}

function cleanPattern(pattern: string): string {
  const clean = posix.normalize(pattern).replace(/\/$/, '');
  if (/^(\/|\.\.(\/|$)|$)/.test(clean))
    throw invalid(`path: expected folders of the repository, such as 'stacks/*', found '${pattern}'`);
  return clean;
}

/** Makes a key, or with `given` only derives its public part. */
async function sshKeyPair(name: string, given?: string): Promise<{ sshKey: string; publicKey: string }> {
  const directory = await mkdtemp(join(tmpdir(), 'task-org-key-'));
  const file = join(directory, 'key');
  try {
    // OpenSSH refuses a key without its final line break, which a copy from a password manager often lacks.
    if (given !== undefined) await writeFile(file, `${given.trim()}\n`, { mode: 0o600 });
    const args = given === undefined ? ['-q', '-t', 'ed25519', '-N', '', '-C', `task-org ${name}`] : ['-y', '-P', ''];
    const { stdout, failure } = await tryProgram(['ssh-keygen', ...args, '-f', file], { timeoutMs: 30_000 });
    if (failure?.kind === 'missing')
      throw new TaskOrgError('no_runtime', 'this machine lacks ssh-keygen', { hint: INSTALL_HINT });
    if (failure !== undefined)
      throw given === undefined ? failure.error : invalid('sshKey: expected a private key without a passphrase');
    const publicKey = given === undefined ? await readFile(`${file}.pub`, 'utf8') : stdout;
    return { sshKey: await readFile(file, 'utf8'), publicKey: publicKey.trim() };
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

function checkFields({ ref, username, token, sopsKey, ca }: RepositoryChange): void {
  if (ref !== undefined && !REF.test(ref)) throw invalid(`ref: '${ref}' is not the name of a git branch or a tag`);
  for (const [field, value] of Object.entries({ username, token }))
    if (value !== undefined && !/^\P{Cc}+$/u.test(value)) throw invalid(`${field}: expected one line of text`);
  if (sopsKey !== undefined && !/^AGE-SECRET-KEY-\S+$/m.test(sopsKey))
    throw invalid('sopsKey: expected the file that age-keygen writes, with a line that starts with AGE-SECRET-KEY-');
  try {
    if (ca !== undefined) new X509Certificate(ca);
  } catch {
    throw invalid('ca: expected certificates in PEM');
  }
}

/** The server's name and port. A token or a host key is valid only for one server. */
const serverOf = (url: string): string =>
  url.includes('://') ? `${new URL(url).protocol}${new URL(url).host}` : url.replace(/^[^@:]*@|:[^:]*$/g, '');

/**
 * What an earlier `git add` of this name has left, if it failed and so follows no stack. Another `git add` replaces its settings.
 * Its credentials stay, because the server may have the deploy key by now.
 */
export function failedAddition(state: ClusterState, name: string): Repository | undefined {
  const [repository, fetched] = [repositories.get(state, name), fetchStates.get(state, name)];
  const hasFailed = fetched !== undefined && (fetched.error !== undefined || fetched.warnings.length > 0);
  if (repository === undefined || !hasFailed || linksOf(state, name).length > 0) return undefined;
  const { username: _username, ca: _ca, hostKey: _hostKey, ...kept } = repository;
  return { ...kept, ...DEFAULTS };
}

/** The record after a change. Throws invalid_input. */
export async function withChange(
  api: Pick<ApiContext, 'dataKeys' | 'clock'>,
  name: string,
  before: Repository | undefined,
  change: RepositoryChange,
): Promise<Repository> {
  const { sshKey: givenKey, token, sopsKey, newKey, hostKey: givenHostKey, policy = {}, paths, ...rest } = change;
  const { variables: _variables, envFiles: _envFiles, ...settings } = rest;
  const url = change.url ?? before?.url ?? '';
  const isSsh = protocolOf(url) === 'ssh';
  checkFields(change);
  checkPolicy(policy, api.clock.wall());
  const [misplaced] = Object.entries(
    isSsh ? { token, username: change.username, ca: change.ca } : { hostKey: givenHostKey, newKey },
  ).filter(([, value]) => value);
  if (misplaced) throw invalid(`${misplaced[0]}: it is only for ${isSsh ? 'an https://' : 'an SSH'} URL`);
  const isSameServer = before !== undefined && serverOf(before.url) === serverOf(url);
  const { hostKey: pinned, publicKey: _, ...kept } = before ?? DEFAULTS;
  const { token: keptToken, ...credentials } = before ? openCredentials(api.dataKeys, before) : {};
  const hostKey = givenHostKey
    ? HOST_KEY.exec(givenHostKey)?.[1]
    : isSameServer && givenHostKey !== null
      ? pinned
      : undefined;
  if (givenHostKey && hostKey === undefined)
    throw invalid("hostKey: expected a public key, such as 'ssh-ed25519 AAAA...'");
  const pair = isSsh ? await sshKeyPair(name, newKey ? undefined : (givenKey ?? credentials.sshKey)) : undefined;
  const nextToken = token ?? (isSameServer ? keptToken : undefined);
  const secrets = {
    ...credentials,
    ...withEnvironment(credentials, change),
    ...(pair && { sshKey: pair.sshKey }),
    ...(nextToken && { token: nextToken }),
    ...(sopsKey && { sopsKey }),
  };
  return {
    ...{ ...kept, ...settings, name, url, policy: { ...kept.policy, ...policy } },
    ...(paths && { paths: paths.map(cleanPattern) }),
    ...(hostKey !== undefined && { hostKey }),
    ...(pair && { publicKey: pair.publicKey }),
    sealed: sealCredentials(api.dataKeys, name, secrets),
  };
}

/** The form that `ssh-keygen -l` prints. */
function fingerprintOf(key: string): string {
  const digest = createHash('sha256').update(key.split(' ')[1] ?? '', 'base64');
  return `SHA256:${digest.digest('base64').replace(/=+$/, '')}`;
}

export function viewRepository(
  state: ClusterState,
  keys: ApiContext['dataKeys'],
  repository: Repository,
): RepositoryView {
  const { name, url, ref, paths, pollMs, policy, publicKey, hostKey } = repository;
  const { variables, envFiles } = openCredentials(keys, repository);
  const { head, error, warnings = [], requested = 0, served = 0 } = fetchStates.get(state, name) ?? {};
  return {
    ...{ name, url, ref, paths, pollMs, policy, warnings, isPolling: requested > served },
    ...(publicKey !== undefined && { publicKey }),
    ...(hostKey !== undefined && { hostFingerprint: fingerprintOf(hostKey) }),
    ...(variables && { variables: Object.keys(variables) }),
    ...(envFiles && { envFiles: Object.keys(envFiles) }),
    ...(head && { commit: head.commit }),
    ...(error && { error: error.message }),
  };
}
