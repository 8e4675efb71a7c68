import { createHash, type Hash } from 'node:crypto';
import { readdir, realpath } from 'node:fs/promises';
import { basename, join, resolve } from 'node:path';
import { text } from 'node:stream/consumers';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { type Packable, packFiles, readFiles } from '#services/archive/pack.ts';
import { type FilesOwner, SHIPPED_LIMITS as LIMITS, SHIPPED_NAME, SHIPPED_PREFIX } from './model.ts';
import type { Missing } from './routes.ts';

/** Real paths on this machine, by their name in the work directory, sorted. */
type Sources = ReadonlyMap<string, string>;

/** The local files of some documents. Nothing is uploaded until all of them have been read. */
export class Shipment {
  readonly #seeds = new Map<string, Sources>();
  /** By the JSON of their sources. */
  readonly #known = new Map<string, string>();

  /** Replaces the paths under each `files` by their seed. Throws invalid_input with the field and the file. */
  async add(owners: readonly FilesOwner[], directory: string): Promise<void> {
    for (const owner of owners) {
      const { variants = [] } = owner;
      const shared = pathsOf(owner) ?? [];
      const isInherited = variants.length === 0 || variants.some(({ fields }) => fields.files === undefined);
      if (isInherited) await this.#replace(owner, [], directory);
      for (const variant of variants) await this.#replace(variant, shared, directory);
      if (!isInherited && pathsOf(owner) !== undefined) delete owner.fields.files;
    }
  }

  /** Uploads what the cluster lacks, then runs `submit`. */
  async deliver<T>(client: ApiClient, submit: () => Promise<T>): Promise<T> {
    if (this.#seeds.size === 0) return await submit();
    await this.#upload(client);
    try {
      return await submit();
    } catch (error) {
      // Files that were no longer used may have been released just after the cluster said that it has them.
      if (!hasCode(error, 'not_found') || !(await this.#upload(client))) throw error;
      return await submit();
    }
  }

  async #replace(owner: FilesOwner, shared: readonly string[], directory: string): Promise<void> {
    const paths = pathsOf(owner);
    if (paths === undefined) return;
    try {
      const sources = await sourcesOf([...shared, ...paths], directory);
      const key = JSON.stringify([...sources]);
      const seed = this.#known.get(key) ?? (await seedOf(sources));
      this.#known.set(key, seed);
      this.#seeds.set(seed, sources);
      owner.fields.files = { seed, names: [...sources.keys()] };
    } catch (cause) {
      throw new TaskOrgError('invalid_input', 'the files cannot be shipped; nothing was changed', {
        cause,
        details: [{ path: `${owner.path}.files`, message: (cause as Error).message }],
      });
    }
  }

  /** Returns whether anything was missing. */
  async #upload(client: ApiClient): Promise<boolean> {
    const wanted = { seeds: [...this.#seeds.keys()], volumes: [] };
    const { seeds } = await client.json<Missing>('POST', '/v1/mounts/projects/shipped', wanted);
    for (const seed of seeds) {
      const archive = packFiles(verified(this.#seeds.get(seed) as Sources, seed), (path) => path);
      await text(
        await client.stream('PUT', `/v1/mounts/seeds/${seed}`, { 'content-type': 'application/x-tar' }, archive),
      );
    }
    return seeds.length > 0;
  }
}

/** Undefined for anything else, which the document's schema judges. */
function pathsOf({ fields: { files } }: FilesOwner): string[] | undefined {
  const paths: unknown[] = [files].flat();
  return paths.every((path): path is string => typeof path === 'string' && path !== '') ? paths : undefined;
}

/** A path gets its last name. One that ends in `.` stands for the entries of that directory. */
async function sourcesOf(paths: readonly string[], directory: string): Promise<Sources> {
  const sources = new Map<string, string>();
  for (const given of paths) {
    const path = resolve(directory, given);
    const entries = basename(given) === '.' ? (await readdir(await existing(path))).filter(isVisible) : [''];
    for (const entry of entries.map((name) => join(path, name))) {
      const [name, source] = [basename(entry), await existing(entry)];
      if (!new RegExp(SHIPPED_NAME).test(name))
        throw new Error(`${entry}: expected a name of 1 to 200 characters, without $; rename it`);
      if ((sources.get(name) ?? source) !== source)
        throw new Error(`${sources.get(name)} and ${source} would both be ${name}; ship their directories instead`);
      if (sources.set(name, source).size > LIMITS.paths)
        throw new Error(`${entry} is one more than the limit of ${LIMITS.paths} paths; ship a directory instead`);
    }
  }
  return new Map([...sources].sort(([a], [b]) => (a < b ? -1 : 1)));
}

const isVisible = (name: string): boolean => !name.startsWith('.');

const existing = (path: string): Promise<string> =>
  realpath(path).catch((error: NodeJS.ErrnoException) => {
    throw error.code === 'ENOENT' ? new Error(`there is no file or directory ${path}`) : error;
  });

/** Owners and permissions are those of an installed program, so that any `user` can read it and only root can change it. */
async function* itemsOf(sources: Sources, sum: Hash): AsyncGenerator<Packable | Uint8Array> {
  let [entries, bytes] = [0, 0];
  const owner = { uid: 0, gid: 0 };
  yield { ...owner, kind: 'directory', path: SEED_CONTENT, sizeBytes: 0, mode: 0o755, modifiedAt: 0, target: '' };
  for (const [name, source] of sources) {
    const top = `${SEED_CONTENT}/${name}`;
    const refuse = (path: string): never => {
      throw new Error(`${path} is a socket, pipe or device; move it away`);
    };
    for await (const item of readFiles(source, top, { onSkipped: refuse })) {
      if (item instanceof Uint8Array) {
        sum.update(item);
        yield item;
        continue;
      }
      const { kind, path, sizeBytes, target } = item;
      bytes += sizeBytes;
      if (bytes > LIMITS.bytes)
        throw new Error(
          `${source}${path.slice(top.length)} (${formatBytes(sizeBytes)}) takes the files over the limit of ` +
            `${formatBytes(LIMITS.bytes)}; install it on the machines, or use an image or a data set`,
        );
      if (++entries > LIMITS.entries)
        throw new Error(`${source} takes the files over the limit of ${LIMITS.entries}; use an image or a data set`);
      const mode = kind === 'directory' || item.mode & 0o100 ? 0o755 : 0o644;
      sum.update(JSON.stringify([kind, path, mode, sizeBytes, target]));
      yield { ...item, ...owner, mode };
    }
  }
}

function seedName(sum: Hash): string {
  const digest = sum.digest('hex');
  return `${SHIPPED_PREFIX}${digest.slice(0, 8)}-${digest.slice(8, 40)}`;
}

async function seedOf(sources: Sources): Promise<string> {
  const sum = createHash('sha256');
  for await (const _item of itemsOf(sources, sum));
  return seedName(sum);
}

/** Fails before the archive ends, so that no other content is stored under the seed's name. */
async function* verified(sources: Sources, seed: string): AsyncGenerator<Packable | Uint8Array> {
  const sum = createHash('sha256');
  yield* itemsOf(sources, sum);
  if (seedName(sum) !== seed)
    throw new TaskOrgError('refused', `${[...sources.values()].join(', ')} changed during the upload; try again`);
}
