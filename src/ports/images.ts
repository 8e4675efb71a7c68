import type { ChunkId } from '../model/backups.ts';
import { LIMITS } from '../model/limits.ts';
import type { StoredBytes } from './chunk-store.ts';
import type { DirectChunks } from './direct-chunks.ts';

export interface LayerOutline {
  /** Digest of the tar (Docker's diffID): `sha256:HEX`. */
  readonly diffId: string;
  /** As it travels. */
  readonly sizeBytes: number;
}

/** What is known of an image before its layers are read: its configuration, whose digest names it, and its layers, lowest first. */
export interface ImageOutline {
  readonly config: Uint8Array;
  readonly layers: readonly LayerOutline[];
  /** Where containerd keeps it: the manifest. Its layers then travel as that one names them, which may be compressed; else as plain tars. */
  readonly manifest?: Uint8Array | undefined;
}

/** A layer as it travels, cut into blocks of LIMITS.chunkBytes and a last one. */
export interface ImageLayer extends LayerOutline {
  readonly blocks: readonly ChunkId[];
}

export interface PackedImage extends ImageOutline {
  readonly layers: readonly ImageLayer[];
}

/** The blocks of layers in their order, as they become known. */
export type BlockStream = AsyncIterable<readonly ChunkId[]> | Iterable<readonly ChunkId[]>;

/** Told while an image is taken out of its engine. */
export interface PackingWatcher {
  /** Before the first block, if at all. */
  readonly onOutline: (image: ImageOutline) => void;
  /** In their order, lowest layer first. They are here. */
  readonly onBlocks: (blocks: readonly ChunkId[]) => void;
}

export interface LocalImage {
  /** The engine's id. */
  readonly id: string;
  /** `name:tag`, as the engine has them. */
  readonly references: readonly string[];
  readonly sizeBytes: number;
}

/**
 * The images of this machine's engine, and blocks of them on their way from and to others. Blocks are a cache: they outlive neither
 * the agent nor `clear`, and nothing but time is lost with them. All heavy work is done on a thread of its own.
 */
export interface ImageStore extends DirectChunks {
  list(signal: AbortSignal): Promise<readonly LocalImage[]>;
  /** The engine's id, undefined when it is not there. */
  find(reference: string, signal: AbortSignal): Promise<string | undefined>;
  /**
   * Takes an image out of the engine; its blocks are here then. Equal layers give equal blocks on every machine. Blocks that the watcher
   * was told of are those of the image only once it resolves: whoever uses them before checks each layer's digest. Throws image_missing.
   */
  pack(reference: string, signal: AbortSignal, watcher?: PackingWatcher): Promise<PackedImage>;
  /**
   * How many of the layers, from the lowest, the engine has already and need not be given. Where it wants them all, those that another image
   * here has are made blocks, so that they need not travel. Throws disk_full when there is no room for the others.
   */
  prepare(image: ImageOutline, signal: AbortSignal): Promise<number>;
  /**
   * Gives the image to the engine under this name, without its lowest `present` layers; `blocks` are those of the others. They may still be on
   * their way: each is waited for in turn. Throws when any byte is not what its digest says.
   */
  load(
    reference: string,
    image: ImageOutline,
    present: number,
    blocks: BlockStream,
    signal: AbortSignal,
  ): Promise<void>;
  /** From the registry that the reference names, with the credentials of `docker login`. Throws image_missing. */
  pull(reference: string, signal: AbortSignal, onPercent?: (percent: number) => void): Promise<void>;
  has(blocks: readonly ChunkId[], signal: AbortSignal): Promise<readonly boolean[]>;
  /** Throws invalid_input when bytes are not those of their id, disk_full. */
  accept(blocks: readonly StoredBytes[], signal: AbortSignal): Promise<void>;
  /** As `ChunkStore.raw`. */
  raw(
    blocks: readonly ChunkId[],
    maxBytes: number,
    signal: AbortSignal,
  ): Promise<readonly (Uint8Array<ArrayBuffer> | undefined)[]>;
  /** Forgets all blocks. */
  clear(signal: AbortSignal): Promise<void>;
  close(): Promise<void>;
}

/** Without those of the lowest `present` layers. */
export const blocksOf = ({ layers }: PackedImage, present: number): readonly ChunkId[] =>
  layers.slice(present).flatMap((layer) => layer.blocks);

/** Of a layer taken out of an engine here. */
export const blocksIn = (sizeBytes: number): number => Math.ceil(sizeBytes / LIMITS.chunkBytes);
