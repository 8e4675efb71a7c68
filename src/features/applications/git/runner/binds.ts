import type { Stats } from 'node:fs';
import { chmod, cp, lchown, lstat, mkdir, readdir } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { unpackFiles } from '#services/archive/unpack.ts';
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

/** A new entry belongs to the owner of its directory. The executable bit is git's. */
async function copyMetadata(deployed: string | undefined, real: string, parent?: Stats): Promise<void> {
  const [found, present] = [deployed === undefined ? undefined : await statOf(deployed), await lstat(real)];
  const isSameKind = found?.isDirectory() === present.isDirectory() && found.isFile() === present.isFile();
  const old = isSameKind ? found : undefined;
  const owner = old ?? parent;
  if (owner && process.getuid?.() === 0) await lchown(real, owner.uid, owner.gid);
  if (old?.isDirectory() || (old?.isFile() && (old.mode & 0o100) === (present.mode & 0o100)))
    await chmod(real, old.mode & 0o7777);
  for (const name of present.isDirectory() ? await readdir(real) : [])
    await copyMetadata(old && deployed && join(deployed, name), join(real, name), owner);
}

/** Gives git's version of a bind, at `real`, what git cannot have. `deployed` has the version that the cluster has. */
export async function alignBind(checkout: Checkout, deployed: string, real: string): Promise<void> {
  const missing: [path: string, isEmpty: boolean][] = [];
  for await (const one of onlyDeployed(deployed, real)) missing.push(one);
  const nameOf = (path: string): string => `./${checkout.nameOf(join(real, path))}`;
  const input = missing.map(([path]) => `${nameOf(path)}\0`).join('');
  const listed = input && (await checkout.git(['check-ignore', '--no-index', '-z', '--stdin'], { input, accepts: 1 }));
  const ignored = new Set(listed.split('\0'));
  for (const [path, isEmpty] of missing)
    if (isEmpty || ignored.has(nameOf(path)))
      await cp(join(deployed, path), join(real, path), { recursive: true, verbatimSymlinks: true });
  await copyMetadata(deployed, real);
}
