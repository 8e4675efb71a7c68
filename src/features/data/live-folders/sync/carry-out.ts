import { createHash, randomBytes } from 'node:crypto';
import { join } from 'node:path';
import { CONFLICT_MARK, type Entry, fromLatin1, otherSide, type Pair, type Side, SIDES } from './entries.ts';
import type { Mirror } from './mirror.ts';
import { type Action, writesTo } from './plan.ts';
import { CHUNK_BYTES } from './protocol.ts';
import { KEPT, type ReplacedFiles } from './replaced-files.ts';

// Carries out one planned action. Each change is refused by its tree if the path has changed since it was scanned.

/** Of the versions that one side writes in a row, one is kept in this time. Otherwise a busy file would push all others out. */
const KEEP_EVERY_MS = 600_000;

export interface Work {
  readonly directory: string;
  readonly mirrors: Readonly<Record<Side, Mirror>>;
  /** Updated by each action that succeeds. */
  readonly base: Map<string, Pair>;
  readonly bound: ReadonlySet<string>;
  readonly replaced: ReplacedFiles;
  /** When a version of each path was last kept, since the volume was opened. */
  readonly keptAt: Map<string, number>;
  /** Called with the path and the suffix of its new conflict file. */
  onConflict(path: string, suffix: string): void;
}

/** Returns false if a file has changed meanwhile, so that nothing was done. */
export async function carryOut(work: Work, action: Action): Promise<boolean> {
  const { base, mirrors } = work;
  const { path } = action;
  switch (action.type) {
    case 'record':
      if (action.pair) base.set(path, action.pair);
      else base.delete(path);
      return true;
    case 'align': {
      const pair = { ...action.pair };
      for (const side of SIDES.filter((one) => writesTo(action, one))) {
        const { stamp, content } = pair[side] as Entry;
        const changed = await mirrors[side].access('change', { path, expected: stamp, attributes: action[side] });
        if (changed === null) return false;
        pair[side] = { ...changed, content };
      }
      base.set(path, pair);
      return true;
    }
    case 'remove': {
      const entry = mirrors[action.side].entries.get(path) as Entry;
      const asideSuffix = (action.keepsAside || isKeptInPlace(work, action.side, path, entry)) && conflictSuffix();
      if (!asideSuffix) await keep(work, action.side, path, entry);
      const request = { path, expected: entry.stamp, ...(asideSuffix && { asideSuffix }) };
      if (!(await mirrors[action.side].access('remove', request))) return false;
      if (asideSuffix) work.onConflict(path, asideSuffix);
      base.delete(path);
      return true;
    }
    case 'copy':
      return await copy(work, action);
  }
}

const conflictSuffix = (): string =>
  `${CONFLICT_MARK}${new Date().toISOString().slice(0, 10)}-${randomBytes(3).toString('hex')}`;

async function* contentOf(mirror: Mirror, path: string, from: number, to: number): AsyncGenerator<Uint8Array> {
  for (let offset = from; offset < to; offset += CHUNK_BYTES) {
    const data = await mirror.access('read', { path, offset, length: Math.min(CHUNK_BYTES, to - offset) });
    if (data === null) return;
    yield data;
  }
}

/**
 * Whether a file that is too large for `replaced` becomes a conflict file instead. The application's own versions do not, because each
 * dump that it rotates would stay on the host's disk.
 */
const isKeptInPlace = ({ base }: Work, side: Side, path: string, entry: Entry): boolean =>
  side === 'host' && entry.kind === 'file' && entry.sizeBytes > KEPT.fileBytes && base.get(path)?.writer !== 'volume';

async function keep(
  { directory, mirrors, replaced, keptAt }: Work,
  side: Side,
  path: string,
  entry: Entry,
): Promise<void> {
  if (entry.kind === 'directory' || entry.sizeBytes > KEPT.fileBytes) return;
  const isLink = entry.kind === 'link';
  const content = isLink ? Buffer.from(entry.content, 'latin1') : contentOf(mirrors[side], path, 0, entry.sizeBytes);
  await replaced.keep(side, join(directory, fromLatin1(path)), content);
  keptAt.set(path, performance.now());
}

/** Stages a file from `offset` on. Returns false unless what was read has the digest `wanted`. */
async function transfer(
  source: Mirror,
  target: Mirror,
  path: string,
  offset: number,
  wanted: string,
): Promise<boolean> {
  const hash = createHash('sha256');
  let staged = 0;
  for await (const data of contentOf(source, path, offset, source.entries.get(path)?.sizeBytes ?? 0)) {
    if (!(await target.access('stage', { path, offset: staged, data }))) return false;
    hash.update(data);
    staged += data.length;
  }
  if (staged === 0 && !(await target.access('stage', { path, offset: 0, data: new Uint8Array(0) }))) return false;
  return hash.digest('base64') === wanted;
}

async function copy(work: Work, action: Extract<Action, { type: 'copy' }>): Promise<boolean> {
  const { mirrors, base, bound, keptAt } = work;
  const { path, from, target, attributes, writer } = action;
  const to = otherSide(from);
  const source = mirrors[from].entries.get(path) as Entry;
  const { kind, content } = source;
  if (kind === 'other') return false;
  const tail = target && !action.keepsAside ? mirrors[from].tailAfter(path, target) : undefined;
  const isSetAside = target !== undefined && tail === undefined && isKeptInPlace(work, to, path, target);
  const keepsAside = action.keepsAside ?? (isSetAside ? 'host' : undefined);
  const offset = tail === undefined ? 0 : (target?.sizeBytes ?? 0);
  if (kind === 'file' && !(await transfer(mirrors[from], mirrors[to], path, offset, tail ?? content))) return false;
  if (target && !keepsAside && tail === undefined) {
    const isInRow = base.get(path)?.writer === from && source.mtimeMs >= target.mtimeMs;
    const isKept = isInRow && performance.now() - (keptAt.get(path) ?? -Infinity) < KEEP_EVERY_MS;
    if (!isKept) await keep(work, to, path, target);
  }
  const suffix = conflictSuffix();
  const written = await mirrors[to].access('put', {
    path,
    expected: target?.stamp ?? null,
    kind,
    content,
    attributes,
    way: tail !== undefined ? 'append' : target && to === 'volume' && bound.has(path) ? 'overwrite' : 'rename',
    ...(keepsAside === 'host' && { asideSuffix: suffix }),
    ...(keepsAside === 'volume' && { ownSuffix: suffix }),
  });
  if (written === null) return false;
  if (keepsAside) work.onConflict(path, suffix);
  // The host's file stays. If it is an edit, it is still one afterwards, and the next pass delivers it.
  const host = keepsAside === 'volume' ? (base.get(path)?.host ?? { ...source, stamp: '' }) : written;
  base.set(path, from === 'host' ? { host: source, volume: written, writer } : { host, volume: source, writer });
  return true;
}
