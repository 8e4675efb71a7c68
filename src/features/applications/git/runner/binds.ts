import type { Stats } from 'node:fs';
import { cp, lstat, mkdir, readdir } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { unpackFiles } from '#services/archive/unpack.ts';
import { copyMetadata } from '#features/data/project-volumes/client.ts';
import { GIT_LIMITS } from '../model.ts';
import type { Checkout } from './checkout.ts';

// Git has no owners, few modes, no empty directories and no ignored files. A bind gets these from its deployed version, so that
// equal content is an equal bind.

const NEVER = new AbortController().signal;
/** Such files only make git keep a directory. */
const PLACEHOLDERS = ['.gitkeep', '.gitignore', '.keep'];

export const hasContent = (checkout: Checkout, real: string | undefined): real is string =>
  real !== undefined && checkout.below(real).some(({ path }) => !PLACEHOLDERS.includes(basename(path)));

async function* withinLimit(source: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let sizeBytes = 0;
  for await (const chunk of source) {
    if ((sizeBytes += chunk.length) > GIT_LIMITS.sizeBytes)
      throw new TaskOrgError('too_large', 'the bind is too large');
    yield chunk;
  }
}

/** Writes a seed's files to `to`. Returns false if they are larger than a repository may be. */
export async function downloadSeed(client: ApiClient, seed: string, to: string): Promise<boolean> {
  await mkdir(dirname(to), { recursive: true });
  const archive = withinLimit(await client.stream('GET', `/v1/mounts/seeds/${seed}`));
  return await unpackFiles(archive, dirname(to), { top: basename(to), owner: 'kept', mayBlock: true }, NEVER).then(
    () => true,
    (error: unknown) => (hasCode(error, 'too_large') ? false : Promise.reject(error)),
  );
}

const statOf = (path: string): Promise<Stats | undefined> => lstat(path).catch(ignoreEnoent);

/** Lists the files, links and empty directories that only `deployed` has. It follows no link on either side. */
async function* onlyDeployed(
  deployed: string,
  real: string,
  path = '',
): AsyncGenerator<[path: string, isEmpty: boolean]> {
  const [old, present] = [await statOf(join(deployed, path)), await statOf(join(real, path))];
  const names = old?.isDirectory() && present?.isDirectory() !== false ? await readdir(join(deployed, path)) : [];
  if (present === undefined && names.length === 0) yield [path, old?.isDirectory() === true];
  for (const name of names) yield* onlyDeployed(deployed, real, join(path, name));
}

/** Those of the paths that `.gitignore` excludes. */
export async function ignoredAmong(checkout: Checkout, paths: readonly string[]): Promise<Set<string>> {
  const input = paths.map((path) => `./${checkout.nameOf(path)}\0`).join('');
  const listed = input && (await checkout.git(['check-ignore', '--no-index', '-z', '--stdin'], { input, accepts: 1 }));
  return new Set(listed.split('\0').flatMap((name) => (name ? join(checkout.root, name) : [])));
}

/**
 * Gives git's version of a bind, at `real`, what git cannot have. `deployed` has the version that the cluster has. An ignored file for
 * which `wasInGit` holds has been deleted by a commit.
 */
export async function alignBind(
  checkout: Checkout,
  deployed: string,
  real: string,
  wasInGit: (path: string) => boolean = () => false,
): Promise<void> {
  const missing: [path: string, isEmpty: boolean][] = [];
  for await (const one of onlyDeployed(deployed, real)) missing.push(one);
  const ignored = await ignoredAmong(
    checkout,
    missing.map(([path]) => join(real, path)),
  );
  for (const [path, isEmpty] of missing)
    if (isEmpty || (ignored.has(join(real, path)) && !wasInGit(join(real, path))))
      await cp(join(deployed, path), join(real, path), { recursive: true, verbatimSymlinks: true });
  await copyMetadata(deployed, real);
}
