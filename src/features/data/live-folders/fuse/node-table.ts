import { identityOf, type Place } from './protocol.ts';

// The node ids that the kernel has for one mount. They are kept on the folder's machine, so they outlive every connection.

const ROOT_ID = 1;
/** A path has at most this many names. Moves by the application can make the known places form a cycle. */
const MAX_DEPTH = 2048;

export interface Node {
  readonly id: number;
  /** Only the type, if the file was not seen since the folder's files were replaced. */
  identity: string;
  /** Where the file was last seen. The root has no parent. */
  parent: Node | undefined;
  name: string;
  /** The number of lookups of this node that the kernel has not forgotten yet. */
  lookups: number;
  /** A checksum of the attributes that the kernel was last told. */
  stamp: number;
  /** Until then, the file is taken to have no extended attributes. */
  plainUntil: number;
  /** The epoch in which its listing began. */
  listedIn?: number;
  /** The local user who created the file. A folder with mapped owners shows this user as the owner, unless the user is root. */
  creator?: number;
}

const newNode = (id: number, identity: string): Node => ({
  id,
  identity,
  parent: undefined,
  name: '',
  lookups: 0,
  stamp: 0,
  plainUntil: 0,
});
const keyOf = (parent: Node | undefined, name: string, identity: string): string =>
  `${parent?.id}/${name}/${identity.at(-1)}`;

export class NodeTable {
  readonly root = newNode(ROOT_ID, '');
  /** Rises when the folder's files are replaced by others with new inodes, as after a restore on another machine. */
  epoch = 0;
  readonly #byId = new Map([[ROOT_ID, this.root]]);
  readonly #byIdentity = new Map<string, Node>();
  /** The nodes of earlier epochs. Each stands for the file that now has its place, so that a working directory or a bind stays valid. */
  readonly #byPlace = new Map<string, Node>();
  #rootIdentity: string | undefined;
  #lastId = ROOT_ID;

  get(id: bigint): Node | undefined {
    return this.#byId.get(Number(id));
  }

  ids(): number[] {
    return [...this.#byId.keys()];
  }

  /** Takes note of the root that a new connection shows. */
  connect(rootIdentity: string): void {
    if (rootIdentity === this.#rootIdentity) return;
    this.#rootIdentity = rootIdentity;
    this.epoch++;
    this.#byIdentity.clear();
    this.#byPlace.clear();
    for (const node of this.#byId.values()) {
      if (node === this.root) continue;
      node.identity = node.identity.slice(-1);
      this.#byPlace.set(keyOf(node.parent, node.name, node.identity), node);
    }
  }

  /** Counts one lookup of the file that `entry` describes. */
  see(parent: Node, name: string, entry: Buffer): Node {
    const identity = identityOf(entry);
    const node = this.#byIdentity.get(identity) ?? this.#add(parent, name, identity);
    node.parent = parent;
    node.name = name;
    node.lookups++;
    return node;
  }

  move(parent: Node, name: string, entry: Buffer): void {
    const node = this.#byIdentity.get(identityOf(entry));
    if (node !== undefined) Object.assign(node, { parent, name });
  }

  forget(id: bigint, lookups: bigint): void {
    const node = this.get(id);
    if (node === undefined || node === this.root) return;
    node.lookups -= Number(lookups);
    if (node.lookups > 0) return;
    this.#byId.delete(node.id);
    this.#byIdentity.delete(node.identity);
    const key = keyOf(node.parent, node.name, node.identity);
    if (this.#byPlace.get(key) === node) this.#byPlace.delete(key);
  }

  /** Undefined if the node has no valid path. */
  placeOf(node: Node | undefined): Place | undefined {
    const names: string[] = [];
    for (let at = node; at?.parent !== undefined; at = at.parent) if (names.push(at.name) > MAX_DEPTH) return undefined;
    return node && { names: names.reverse(), identity: node.identity };
  }

  #add(parent: Node, name: string, identity: string): Node {
    const key = this.#byPlace.size === 0 ? '' : keyOf(parent, name, identity);
    const node = this.#byPlace.get(key) ?? newNode(++this.#lastId, identity);
    this.#byPlace.delete(key);
    node.identity = identity;
    this.#byId.set(node.id, node);
    this.#byIdentity.set(identity, node);
    return node;
  }
}
