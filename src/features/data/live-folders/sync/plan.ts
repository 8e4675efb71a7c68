import {
  type Attributes,
  type Base,
  type Entry,
  isUnread,
  otherSide,
  type Pair,
  parentOf,
  type Side,
  SIDES,
  sameContent,
  type Trees,
} from './entries.ts';

// Plans one pass of a synchronized folder: a three-way merge by path. Pure. Each side is compared with its own state in the base,
// so what a file system cannot store exactly, such as a time or an owner, never counts as a change.

export interface Rules {
  /** Paths that are left alone on both sides, each with everything below it. */
  readonly frozen: ReadonlySet<string>;
  /** Paths that containers mount. They are never deleted or replaced in the volume. */
  readonly bound: ReadonlySet<string>;
  /** The host's deletions wait. */
  readonly holdsDeletions: boolean;
  /** The volume's version of this path is never written to it on the host. */
  isProtected(path: string): boolean;
  /** The path is a part of a database that the application has changed, so no edit of the owner may be mixed in. */
  prefersVolume(path: string): boolean;
}

export type Action =
  /** Changes only the base. */
  | { readonly type: 'record'; readonly path: string; readonly pair: Pair | undefined }
  /** Changes attributes on either side, and then records the pair. */
  | ({ readonly type: 'align'; readonly path: string; readonly pair: Pair } & Record<Side, Partial<Attributes>>)
  | {
      readonly type: 'copy';
      readonly path: string;
      readonly from: Side;
      /** What is overwritten. */
      readonly target: Entry | undefined;
      readonly attributes: Attributes;
      readonly writer: Pair['writer'];
      /** The version that is not at `path` afterwards is kept on the host under a conflict name. */
      readonly keepsAside?: Side;
    }
  | { readonly type: 'remove'; readonly path: string; readonly side: Side; readonly keepsAside?: true };

export function writesTo(action: Action, side: Side): boolean {
  if (action.type === 'align') return !isEmpty(action[side]);
  return action.type === 'copy' ? action.from !== side : action.type === 'remove' && action.side === side;
}

/** Returns the actions in the order in which they must be carried out. After all of them, another pass has nothing to do. */
export function plan(base: Base, trees: Trees, rules: Rules): Action[] {
  const planner = new Planner(base, trees, rules);
  planner.visit('');
  return planner.actions;
}

function changedAttributes(entry: Entry, before: Entry | undefined): Partial<Attributes> {
  const names = ['mode', 'uid', 'gid', ...(entry.kind === 'directory' ? [] : (['mtimeMs'] as const))] as const;
  return Object.fromEntries(
    names.filter((name) => before !== undefined && entry[name] !== before[name]).map((name) => [name, entry[name]]),
  );
}

const isEmpty = (attributes: Partial<Attributes>): boolean => Object.keys(attributes).length === 0;

class Planner {
  readonly actions: Action[] = [];
  readonly #base: Base;
  readonly #trees: Trees;
  readonly #rules: Rules;
  readonly #children: ReadonlyMap<string, readonly string[]>;

  constructor(base: Base, trees: Trees, rules: Rules) {
    this.#base = base;
    this.#trees = trees;
    this.#rules = rules;
    const paths = new Set([...trees.host.keys(), ...trees.volume.keys(), ...base.keys()]);
    paths.delete('');
    this.#children = Map.groupBy(paths, parentOf);
  }

  /** Plans a path and everything below it. Returns false if nothing is left there on either side. */
  visit(path: string): boolean {
    if (this.#isFrozen(path)) return true;
    const host = this.#trees.host.get(path);
    const volume = this.#trees.volume.get(path);
    if (host === undefined && volume === undefined) {
      this.#forget(path);
      return false;
    }
    if (host === undefined || volume === undefined) return this.#visitOneSided(path, host ? 'host' : 'volume');
    if (sameContent(host, volume)) {
      this.#align(path, host, volume);
      for (const child of this.#childrenOf(path)) this.visit(child);
    } else this.#visitDifferent(path, host, volume);
    return true;
  }

  #childrenOf(path: string): readonly string[] {
    return this.#children.get(path) ?? [];
  }

  #subtree(path: string): string[] {
    return [path, ...this.#childrenOf(path).flatMap((child) => this.#subtree(child))];
  }

  #isFrozen(path: string): boolean {
    const entries = SIDES.map((side) => this.#trees[side].get(path));
    return this.#rules.frozen.has(path) || entries.some((entry) => entry?.kind === 'other' || isUnread(entry));
  }

  /** Whether that side has a content at `path` which the other side never got. */
  #isNew(side: Side, path: string): boolean {
    const entry = this.#trees[side].get(path);
    const pair = this.#base.get(path);
    if (entry === undefined || entry.kind === 'other') return false;
    if (side === 'volume' && this.#rules.prefersVolume(path)) return true;
    return pair?.host === undefined || !sameContent(entry, pair[side]);
  }

  #hasNew(side: Side, path: string): boolean {
    return this.#subtree(path).some((one) => this.#isNew(side, one));
  }

  #forget(path: string): void {
    for (const one of this.#subtree(path).toReversed())
      if (this.#base.has(one)) this.actions.push({ type: 'record', path: one, pair: undefined });
  }

  #align(path: string, host: Entry, volume: Entry): void {
    const known = this.#base.get(path);
    const pair = { host, volume, writer: known?.writer ?? 'volume' } as const;
    const comparable = known?.host?.kind === host.kind && known.volume.kind === host.kind ? known : undefined;
    const ofVolume = changedAttributes(volume, comparable?.volume);
    const ofHost = changedAttributes(host, comparable?.host);
    if (!isEmpty(ofVolume) || !isEmpty(ofHost)) {
      const toHost = this.#rules.isProtected(path) ? {} : ofVolume;
      const toVolume = Object.fromEntries(Object.entries(ofHost).filter(([name]) => !(name in toHost)));
      this.actions.push({ type: 'align', path, pair, host: toHost, volume: toVolume });
    } else if (SIDES.some((side) => known?.[side]?.stamp !== pair[side].stamp))
      this.actions.push({ type: 'record', path, pair });
  }

  /** Only `side` has the path: either it is new there, or the other side has deleted it. An edit wins over a deletion. */
  #visitOneSided(path: string, side: Side): boolean {
    const isProtected = this.#rules.isProtected(path);
    if (side === 'volume' && isProtected && this.#hasNew(side, path)) return true;
    if (side === 'host' && this.#rules.prefersVolume(path) && this.#hasNew(side, path)) {
      this.actions.push({ type: 'remove', path, side, keepsAside: true });
      this.#forget(path);
      return false;
    }
    const isKept = side === 'host' && this.#subtree(path).some((one) => this.#isProtectedOnHost(one));
    if (isKept || this.#hasNew(side, path)) {
      this.#copy(path, side, undefined);
      for (const child of this.#childrenOf(path)) this.visit(child);
      return true;
    }
    if (side === 'volume' && this.#rules.holdsDeletions) return true;
    const staying = this.#childrenOf(path).filter((child) => this.visit(child));
    if (staying.length > 0 || (side === 'volume' && this.#rules.bound.has(path))) return true;
    this.actions.push({ type: 'remove', path, side });
    return false;
  }

  #isProtectedOnHost(path: string): boolean {
    return this.#rules.isProtected(path) && this.#trees.host.has(path);
  }

  #visitDifferent(path: string, host: Entry, volume: Entry): void {
    const subtree = this.#subtree(path);
    const isHostNew = this.#hasNew('host', path);
    const isVolumeNew = this.#hasNew('volume', path);
    const isProtected = subtree.some((one) => this.#isProtectedOnHost(one));
    // They differ by agreement, after the volume's version of a protected file was put beside it.
    if (!isHostNew && !isVolumeNew) return;
    if (host.kind === 'file' && volume.kind === 'file') {
      for (const child of this.#childrenOf(path)) this.#forget(child);
      if (!isVolumeNew) this.#copy(path, 'host', volume);
      else this.#copy(path, 'volume', host, isProtected ? 'volume' : isHostNew ? 'host' : undefined);
      return;
    }
    const isPending = (one: string): boolean =>
      this.#rules.frozen.has(one) || SIDES.some((side) => isUnread(this.#trees[side].get(one)));
    if (subtree.some(isPending) || (isProtected && isVolumeNew)) return;
    const isFixed = (side: Side): boolean =>
      subtree.some(
        (one) => this.#trees[side].get(one)?.kind === 'other' || (side === 'volume' && this.#rules.bound.has(one)),
      );
    const from = isVolumeNew || isFixed('volume') ? 'volume' : 'host';
    if (from === 'host' ? volume.kind === 'directory' && this.#rules.holdsDeletions : isProtected) return;
    const side = otherSide(from);
    if (side === 'host' && (isHostNew || isFixed('host')))
      this.actions.push({ type: 'remove', path, side, keepsAside: true });
    else
      for (const one of subtree.toReversed())
        if (this.#trees[side].has(one)) this.actions.push({ type: 'remove', path: one, side });
    this.#forget(path);
    this.#copyTree(path, from);
  }

  #copyTree(path: string, from: Side): void {
    const kind = this.#trees[from].get(path)?.kind;
    if (kind === undefined || kind === 'other' || (from === 'volume' && this.#rules.isProtected(path))) return;
    this.#copy(path, from, undefined);
    for (const child of this.#childrenOf(path)) this.#copyTree(child, from);
  }

  /** An overwritten file keeps the owner and mode that the writer did not change, since entry points often change those of their files. */
  #copy(path: string, from: Side, target: Entry | undefined, keepsAside?: Side): void {
    const source = this.#trees[from].get(path) as Entry;
    const pair = this.#base.get(path);
    const before = pair?.[from];
    const { mode, uid, gid } = (before?.kind === source.kind && target) || source;
    const changed = before?.kind === source.kind ? changedAttributes(source, before) : {};
    const attributes = { mode, uid, gid, ...changed, mtimeMs: source.mtimeMs };
    const writer = pair && sameContent(source, before) ? pair.writer : from;
    this.actions.push({ type: 'copy', path, from, target, attributes, writer, ...(keepsAside && { keepsAside }) });
  }
}
