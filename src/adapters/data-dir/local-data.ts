import { randomBytes } from 'node:crypto';
import { chmod, chown, lstat, mkdir, readdir, readFile, rename, rm, stat, unlink } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { type Static, Type } from 'typebox';
import { Compile } from 'typebox/compile';
import { Check } from 'typebox/value';
import type { LocalStamp, StoredBaseline } from '#core/backup/start.ts';
import { type ChunkId, type DataPart, type DataSetId, LAYER_PARTS } from '#model/backups.ts';
import { hasErrno, ignoreEnoent } from '#model/errors.ts';
import { sameGeneration } from '#model/generation.ts';
import { GenerationSchema, TaskIdSchema } from '#model/record-schemas.ts';
import type { AsideData, LocalData } from '#ports/local-data.ts';
import type { Log } from '#ports/log.ts';
import { readJson, syncDirectory, writeWhole } from './data-dir.ts';
import { hasMarker, markerOf, needsMarker, renewMarker } from './volume-markers.ts';

// `data/SET.json`: what is known of a slot's data on this disk. `data/aside/ID.json`: data that was moved out of the way.

/**
 * Version 1 has no `version`, `markers`, `markerPlaces`, `sequence` or `unflushed`. Its readers ignore these fields. Releases before
 * 0.7.0 ignore `updatingTo`, and take the files for an incomplete restore.
 */
const STAMP_VERSION = 2;

const Parts = Type.Array(Type.Object({ name: Type.String(), path: Type.String() }));
const BaselineSchema = Type.Object({
  root: Type.Unsafe<ChunkId>(Type.String({ maxLength: 128 })),
  volume: Type.String({ maxLength: 128 }),
  period: Type.Number(),
  sinceMs: Type.Number(),
});
const Stamp = Type.Object({
  set: Type.Unsafe<DataSetId>(Type.String({ minLength: 1, maxLength: 128 })),
  taskId: TaskIdSchema,
  parts: Parts,
  generation: GenerationSchema,
  epochId: Type.String({ maxLength: 128 }),
  root: Type.Union([Type.Unsafe<ChunkId>(Type.String({ maxLength: 128 })), Type.Null()]),
  parent: Type.Union([Type.Unsafe<ChunkId>(Type.String({ maxLength: 128 })), Type.Null()]),
  settled: Type.Boolean(),
  partial: Type.Optional(Type.Literal(true)),
  recorded: Type.Optional(Type.Literal(true)),
  sequence: Type.Optional(Type.Integer({ minimum: 0 })),
  unflushed: Type.Optional(Type.Literal(true)),
  updatingTo: Type.Optional(Type.Unsafe<ChunkId>(Type.String({ maxLength: 128 }))),
  differing: Type.Optional(Type.Array(Type.String())),
  baseline: Type.Optional(BaselineSchema),
});
const Aside = Type.Object({
  stamp: Stamp,
  parts: Parts,
});
const Placed = Type.Object({
  version: Type.Optional(Type.Literal(STAMP_VERSION)),
  /** Which directory each part stood in (`placeOf`); stamps of earlier versions do not say. */
  places: Type.Optional(Type.Array(Type.String())),
  /** The id in each directory's marker (`volume-markers.ts`), by the directory's path. */
  markers: Type.Optional(Type.Record(Type.String(), Type.String())),
  /** Which file each part's marker was. */
  markerPlaces: Type.Optional(Type.Array(Type.String())),
});
type StoredStamp = LocalStamp & Static<typeof Placed>;
const withoutPlaces = ({ version: _v, places: _p, markers: _m, markerPlaces: _f, ...stamp }: StoredStamp): LocalStamp =>
  stamp;
const stampCheck = Compile(Type.Intersect([Stamp, Placed]));
const asideCheck = Compile(Aside);

export const isBaseline = (value: unknown): value is StoredBaseline => Check(BaselineSchema, value);

export async function openLocalData(dataDir: string, log: Log): Promise<LocalData> {
  await mkdir(join(dataDir, 'data', 'aside'), { recursive: true, mode: 0o700 });
  return localDataIn(dataDir, log);
}

/** For a directory that `openLocalData` has prepared. */
export function localDataIn(dataDir: string, log: Log): LocalData {
  const dir = join(dataDir, 'data');
  const asideDir = join(dir, 'aside');
  const stampFile = (set: DataSetId): string => join(dir, `${set}.json`);
  const json = (value: unknown): Uint8Array => new TextEncoder().encode(`${JSON.stringify(value)}\n`);

  async function read(set: DataSetId): Promise<StoredStamp | undefined> {
    const value = await readJson(stampFile(set));
    if (value === undefined) return undefined;
    // Read as data that was never here: it will be set aside, not used and not lost.
    if (!stampCheck.Check(value)) log.error({ set }, 'what is remembered of data on this disk is damaged');
    return stampCheck.Check(value) ? (value as LocalStamp) : undefined;
  }

  async function stamp(set: DataSetId): Promise<LocalStamp | undefined> {
    const found = await read(set);
    if (found === undefined) return undefined;
    const { places = [], markers = {}, markerPlaces = [] } = found;
    for (const [i, part] of found.parts.entries())
      if (await wasTaken(part, places[i])) {
        log.warn({ set, ...part }, 'data that was on this disk was removed by hand; its backup is used');
        return undefined;
      }
    for (const [i, part] of found.parts.entries())
      if (found.partial !== true && (await wasReplaced(part, places[i], markerPlaces[i]))) {
        log.warn({ set, ...part }, "a volume's directory was replaced by hand; the backup is used");
        return undefined;
      }
    for (const [path, id] of Object.entries(markers))
      if (!(await hasMarker(path, id))) {
        log.warn({ set, path }, 'a volume or the data directory was replaced or rolled back; the backup is used');
        return undefined;
      }
    return withoutPlaces(found);
  }

  /** A directory whose marker cannot be written gets none, because a full disk must not prevent its backup. */
  async function markersFor(next: LocalStamp): Promise<Record<string, string>> {
    const before = await read(next.set);
    const isSame = before?.root === next.root && sameGeneration(before.generation, next.generation);
    const markers: Record<string, string> = {};
    for (const path of new Set(next.parts.map(directoryOf))) {
      const id = before?.markers?.[path];
      try {
        if (isSame && id !== undefined && (await hasMarker(path, id))) markers[path] = id;
        else if (await needsMarker(path, dataDir)) markers[path] = await renewMarker(path, id);
      } catch (error) {
        log.debug({ set: next.set, path, error: String(error) }, 'the marker of a volume could not be written');
      }
    }
    return markers;
  }

  /** A part that cannot be examined counts as present, or its record would be discarded before it has been saved. */
  const mayExist = (part: DataPart): Promise<unknown> =>
    stat(part.path).catch((error: unknown) => {
      if (hasErrno(error, 'ENOENT', 'ENOTDIR')) return false;
      log.warn({ ...part, error: String(error) }, 'data that was set aside cannot be read');
      return true;
    });

  const files = async (from: string): Promise<string[]> =>
    (await readdir(from)).filter((name) => name.endsWith('.json')).sort();

  return {
    stamp,
    stamps: async () => {
      const found = await Promise.all((await files(dir)).map((name) => read(name.slice(0, -5) as DataSetId)));
      return found.filter((s) => s !== undefined).map(withoutPlaces);
    },
    write: async (s) => {
      const places = await Promise.all(s.parts.map(placeOf));
      const markers = await markersFor(s);
      const markerPlaces = await Promise.all(s.parts.map(markerPlaceOf));
      const bytes = json({ ...s, version: STAMP_VERSION, places, markers, markerPlaces });
      const stored = await readFile(stampFile(s.set)).catch(() => undefined);
      // Unchanged data is backed up every few seconds. An equal file was synced before its rename, but the rename may not have been.
      await (stored?.equals(bytes) ? syncDirectory(dir) : writeWhole(stampFile(s.set), bytes));
    },
    forget: (set) => rm(stampFile(set), { force: true }),
    setAside: async (of, parts) => {
      const full: DataPart[] = [];
      for (const part of parts) if (await holdsAnything(part.path)) full.push(part);
      if (full.length === 0) return undefined;
      const id = `${String(Date.now()).padStart(14, '0')}-${of.set}-${randomBytes(4).toString('hex')}`;
      const moved = full.map((part) => ({ name: part.name, path: `${part.path}.aside-${id}` }));
      // Remembered first: what a crash leaves unmoved is moved by the next call, under a name of its own.
      await writeWhole(join(asideDir, `${id}.json`), json({ stamp: of, parts: moved }));
      for (const [i, part] of full.entries()) await moveContents(part.path, moved[i]?.path ?? '');
      return { id, stamp: of, parts: moved };
    },
    aside: async () => {
      const found: AsideData[] = [];
      for (const name of await files(asideDir)) {
        const value = await readJson(join(asideDir, name));
        if (!asideCheck.Check(value)) {
          log.error({ file: name }, 'what is remembered of data that was set aside is damaged');
          continue;
        }
        const { stamp: of, parts } = value as Static<typeof Aside> & { stamp: LocalStamp };
        const there: DataPart[] = [];
        for (const part of parts) if (await mayExist(part)) there.push(part);
        found.push({ id: name.slice(0, -5), stamp: of, parts: there });
      }
      return found;
    },
    discard: async ({ id, parts }) => {
      for (const part of parts) await removeTree(Buffer.from(part.path));
      await rm(join(asideDir, `${id}.json`), { force: true });
    },
  };
}

/** The parts of a container's layer come and go, in a directory that stays. */
const directoryOf = ({ name, path }: DataPart): string =>
  (LAYER_PARTS as readonly string[]).includes(name) ? dirname(path) : path;

/** Tells the directory that a part stands in from every other that ever had its path; empty: there is none. */
const placeOf = (part: DataPart): Promise<string> => identityOf(directoryOf(part));
const markerPlaceOf = (part: DataPart): Promise<string> => identityOf(markerOf(directoryOf(part)));

async function identityOf(path: string): Promise<string> {
  const found = await stat(path, { bigint: true }).catch(() => undefined);
  return found === undefined ? '' : `${found.ino}.${found.birthtimeNs}`;
}

/** Such as by `docker volume prune`: the engine makes an empty volume in the place of one that is missing. */
async function wasTaken(part: DataPart, place: string | undefined): Promise<boolean> {
  if (place === undefined || place === '' || place === (await placeOf(part))) return false;
  return !(await holdsAnything(part.path));
}

/** Another directory beside the same marker file. Where both are new, the whole disk was copied. */
async function wasReplaced(part: DataPart, place = '', markerPlace = ''): Promise<boolean> {
  if (place === '' || markerPlace === '' || place === (await placeOf(part))) return false;
  return markerPlace === (await markerPlaceOf(part));
}

/** What is not there holds nothing: the work directory of a removed task may be gone. */
const holdsAnything = async (dir: string): Promise<boolean> =>
  ((await readdir(dir).catch(ignoreEnoent)) ?? []).length > 0;

const UNLINKS_AT_ONCE = 32;

/** A recursive `rm` alone would queue all files at once on the thread pool, ahead of the writes of the records. */
export async function removeTree(path: Buffer): Promise<void> {
  const isDirectory = (await lstat(path).catch(() => undefined))?.isDirectory();
  const entries = isDirectory ? await readdir(path, { withFileTypes: true, encoding: 'buffer' }) : [];
  const pathOf = ({ name }: { readonly name: Buffer }): Buffer => Buffer.concat([path, Buffer.from('/'), name]);
  for (const entry of entries) if (entry.isDirectory()) await removeTree(pathOf(entry));
  const files = entries.filter((entry) => !entry.isDirectory());
  for (let i = 0; i < files.length; i += UNLINKS_AT_ONCE)
    await Promise.all(files.slice(i, i + UNLINKS_AT_ONCE).map((entry) => unlink(pathOf(entry))));
  await rm(path, { recursive: true, force: true });
}

/** The directory takes its new name, and one like it stands in its place. */
async function moveContents(from: string, to: string): Promise<void> {
  const { mode, uid, gid } = await stat(from);
  await rename(from, to);
  await mkdir(from);
  await chmod(from, mode & 0o7777);
  if (process.getuid?.() === 0) await chown(from, uid, gid);
  await syncDirectory(dirname(from));
}
