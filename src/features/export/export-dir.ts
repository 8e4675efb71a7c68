import { mkdir, readdir, readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { Type } from 'typebox';
import { writeWhole } from '../../adapters/data-dir/data-dir.ts';
import { type ChunkId, chunkId } from '../../model/backups.ts';
import { chunkDigest, chunkIdOf, DIGEST_BYTES } from '../../model/chunk-id.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { checker, Str, Whole } from '../../model/record-schemas.ts';
import { damaged, decodeManifest, FORMAT_VERSION, laterVersion, type SealedManifest } from './manifest.ts';
import { newRecoveryKey, recoveryKeyId, seal, unseal } from './recovery-key.ts';

// The layout of an export directory:
// - export.json: the cluster id, and the recovery key sealed with the cluster's data key so that later exports have it
// - manifests/TIME: one file per export
// - chunks/: the same layout as a peer's chunk store
// - whole/ID: a chunk list, the digests of all chunks of a snapshot or image; written once they are all in chunks/

const HEADER = 'export.json';
const HINT = 'restore with: task-org cluster restore --from DIRECTORY --key-file FILE';
/** Entries that do not make a directory non-empty. `exporting` is the lock file. */
const IGNORED_NAMES = new Set(['exporting', 'lost+found', '.DS_Store']);

const checkHeader = checker(
  Type.Object({ version: Whole(1), clusterId: Str(128), keyId: Str(64), sealedKey: Str(1024) }),
);

export interface Header {
  readonly clusterId: string;
  readonly keyId: string;
  readonly sealedKey: string;
}

export const chunksIn = (dir: string): string => join(dir, 'chunks');
const listPath = (dir: string, id: ChunkId): string => join(dir, 'whole', id);
const manifestsIn = (dir: string): string => join(dir, 'manifests');

/** Turns a file system error into one that tells the user what to do. Returns other errors unchanged. */
export function dirError(dir: string, cause: unknown): unknown {
  const code = (cause as { code?: string }).code ?? '';
  const own = cause instanceof TaskOrgError;
  if (own && code !== 'disk_full' && code !== 'store_failed') return cause;
  if (code === 'disk_full' || code === 'ENOSPC' || code === 'EDQUOT')
    return new TaskOrgError('disk_full', `${dir} is full; the exports that are there are unharmed`, {
      cause,
      hint: 'free some space there, or keep fewer (--keep); then the same again: it resumes',
    });
  if (!own && !/^E[A-Z]+$/.test(code)) return cause;
  return new TaskOrgError('store_failed', `${dir} cannot be used: ${(cause as Error).message}`, {
    cause,
    hint: 'is it there, mounted, and may you write to it?',
  });
}

async function optional(path: string): Promise<Uint8Array | undefined> {
  try {
    return await readFile(path);
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw cause;
  }
}

/** Undefined if there is no header. Throws invalid_input if it is damaged, or wrong_version. */
export async function readHeader(dir: string): Promise<Header | undefined> {
  const path = join(dir, HEADER);
  const bytes = await optional(path);
  if (bytes === undefined) return undefined;
  let value: unknown;
  try {
    value = JSON.parse(new TextDecoder().decode(bytes));
  } catch {
    throw damaged(path, 'it is not JSON');
  }
  const checked = checkHeader(value);
  if (!checked.ok) throw damaged(path, checked.error);
  if (checked.value.version > FORMAT_VERSION) throw laterVersion(path, checked.value.version);
  return checked.value;
}

/**
 * Returns the directory's recovery key. A new directory gets the operator's key `given` or a new one, and the caller
 * calls `save` once the user has it. Throws refused for another cluster's directory, or one that holds other files.
 */
export async function keyFor(
  dir: string,
  clusterId: string,
  dataKeys: readonly Uint8Array[],
  given: Uint8Array | undefined,
): Promise<{ readonly key: Uint8Array; readonly save: (() => Promise<void>) | undefined }> {
  const header = await readHeader(dir).catch((error: unknown) => {
    // With the key given, a damaged header can be rewritten below. It holds nothing else that could be lost.
    if (given !== undefined && (error as TaskOrgError).code === 'invalid_input') return undefined;
    throw error;
  });
  const about = new TextEncoder().encode(clusterId);
  if (header !== undefined) {
    if (header.clusterId !== clusterId)
      throw new TaskOrgError('refused', `${dir} holds exports of another cluster (${header.clusterId})`, {
        hint: 'name a directory of its own for each cluster',
      });
    const sealed = Buffer.from(header.sealedKey, 'base64url');
    const key = dataKeys.map((dataKey) => unseal(dataKey, sealed, about)).find((found) => found !== undefined) ?? given;
    if (key === undefined || recoveryKeyId(key) !== header.keyId)
      throw damaged(join(dir, HEADER), 'its recovery key cannot be unsealed');
    if (given !== undefined && recoveryKeyId(given) !== header.keyId)
      throw new TaskOrgError('refused', `${dir} has another recovery key than the one given`, {
        hint: 'later exports need none: leave --key-file out',
      });
    return { key, save: undefined };
  }
  const there = (await readdir(dir).catch(() => [])).filter((name) => !IGNORED_NAMES.has(name));
  if (there.length > 0 && given === undefined)
    throw new TaskOrgError('refused', `${dir} is not empty, and holds no export that can be continued`, {
      hint: `name an empty or new directory; where ${HEADER} was lost, give the recovery key once more (--key-file)`,
    });
  const key = given ?? newRecoveryKey();
  const sealedKey = Buffer.from(seal(dataKeys[0] as Uint8Array, key, about)).toString('base64url');
  const fresh = { version: FORMAT_VERSION, clusterId, keyId: recoveryKeyId(key), sealedKey, hint: HINT };
  const text = new TextEncoder().encode(`${JSON.stringify(fresh, null, 2)}\n`);
  return { key, save: () => writeWhole(join(dir, HEADER), text) };
}

export interface FoundManifest extends SealedManifest {
  readonly path: string;
}

export interface BrokenManifest {
  readonly path: string;
  readonly error: TaskOrgError;
}

/** Newest first. An unreadable manifest is listed in `broken` with the reason and does not affect the others. */
export async function readManifests(
  dir: string,
): Promise<{ readonly sound: readonly FoundManifest[]; readonly broken: readonly BrokenManifest[] }> {
  const names = await readdir(manifestsIn(dir)).catch((cause: NodeJS.ErrnoException) => {
    if (cause.code === 'ENOENT') return [];
    throw cause;
  });
  const sound: FoundManifest[] = [];
  const broken: BrokenManifest[] = [];
  for (const name of names.filter((n) => !n.endsWith('.tmp')).sort()) {
    const path = join(manifestsIn(dir), name);
    try {
      sound.push({ path, ...decodeManifest(await readFile(path), path) });
    } catch (error) {
      if (!(error instanceof TaskOrgError)) throw error;
      broken.push({ path, error });
    }
  }
  return { sound: sound.reverse(), broken };
}

export async function writeManifest(dir: string, at: number, bytes: Uint8Array): Promise<void> {
  await mkdir(manifestsIn(dir), { recursive: true, mode: 0o700 });
  // Some file systems do not allow colons in names.
  await writeWhole(join(manifestsIn(dir), new Date(at).toISOString().replaceAll(':', '-')), bytes);
}

/** Reads a chunk list. Undefined if it is missing or malformed. */
export async function readList(dir: string, id: ChunkId): Promise<readonly ChunkId[] | undefined> {
  chunkDigest(id);
  const bytes = await optional(listPath(dir, id));
  if (bytes === undefined || bytes.length === 0 || bytes.length % DIGEST_BYTES !== 0) return undefined;
  return Array.from({ length: bytes.length / DIGEST_BYTES }, (_, i) =>
    chunkIdOf(bytes.subarray(i * DIGEST_BYTES, (i + 1) * DIGEST_BYTES)),
  );
}

/** Call only after all of the chunks have been flushed. */
export async function writeList(dir: string, id: ChunkId, chunks: readonly ChunkId[]): Promise<void> {
  await mkdir(join(dir, 'whole'), { recursive: true, mode: 0o700 });
  await writeWhole(listPath(dir, id), Buffer.concat(chunks.map(chunkDigest)));
}

export const removeList = (dir: string, id: ChunkId): Promise<void> => rm(listPath(dir, id), { force: true });

export const listsIn = async (dir: string): Promise<readonly ChunkId[]> =>
  (await readdir(join(dir, 'whole')).catch(() => [])).map(chunkId);
