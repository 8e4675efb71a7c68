import { type Static, Type } from 'typebox';

// What is known about the two trees of a synchronized folder. A path is relative to the tree's root, which is ''. Paths and link
// targets are Latin-1 strings, which preserves any bytes.

export const Attributes = Type.Object({
  mode: Type.Integer(),
  uid: Type.Integer(),
  gid: Type.Integer(),
  mtimeMs: Type.Number(),
});
export type Attributes = Static<typeof Attributes>;

export const Entry = Type.Object({
  ...Attributes.properties,
  /** `other` is never synchronized: a special file, a mount point, or a name that task-org has reserved. */
  kind: Type.Enum(['file', 'directory', 'link', 'other']),
  /** The SHA-256 of a file, or '' while it has not been read. The target of a link. */
  content: Type.String(),
  /** Differs after any change of a file or a link, and after a directory has been replaced by another. */
  stamp: Type.String(),
  sizeBytes: Type.Integer(),
  ctimeMs: Type.Number(),
  isDatabase: Type.Optional(Type.Boolean()),
});
export type Entry = Static<typeof Entry>;
export type Entries = ReadonlyMap<string, Entry>;

export type Side = 'host' | 'volume';
export type Trees = Readonly<Record<Side, Entries>>;
export const SIDES: readonly Side[] = ['host', 'volume'];
export const otherSide = (side: Side): Side => (side === 'host' ? 'volume' : 'host');

/** A path as it was on each side when the two last agreed. Without `host`, the host has yet to get the volume's version. */
export const Pair = Type.Object({
  host: Type.Optional(Entry),
  volume: Entry,
  /** Who wrote this content. It is unknown if both sides had it from the start. */
  writer: Type.Enum(['host', 'volume', 'unknown']),
});
export type Pair = Static<typeof Pair>;
export type Base = ReadonlyMap<string, Pair>;

export const CONFLICT_MARK = '.task-org-conflict-';
export const isReserved = (name: string): boolean => name.startsWith('.task-org') || name.includes(CONFLICT_MARK);

export const toLatin1 = (text: string): string => Buffer.from(text).toString('latin1');
export const fromLatin1 = (bytes: string): string => Buffer.from(bytes, 'latin1').toString();
export const parentOf = (path: string): string => path.slice(0, Math.max(0, path.lastIndexOf('/')));
export const nameOf = (path: string): string => path.slice(path.lastIndexOf('/') + 1);
export const childOf = (path: string, name: string): string => (path === '' ? name : `${path}/${name}`);

export const isUnread = (entry: Entry | undefined): boolean => entry?.kind === 'file' && entry.content === '';
export const sameContent = (a: Entry | undefined, b: Entry | undefined): boolean =>
  a?.kind === b?.kind && a?.content === b?.content;
