import type { ReplicaId } from '#core/reconcile/types.ts';
import type { ReplicaName } from '#model/generation.ts';

/** What a container has written outside its mounts. */
export interface OwnFiles {
  /** It has changed something that is not disposable. */
  readonly hasFiles: boolean;
  /** The places of the files that look like data. */
  readonly dataPaths: readonly string[];
}

/** A container whose processes have ended, and which `Runtime.keepStopped` keeps. */
export interface KeptContainer {
  readonly id: string;
  readonly replica: ReplicaName;
}

export interface Layer {
  readonly directory: string;
  /** A digest of the image that the layer changes. It is the same in every engine. */
  readonly image: string;
}

/** The writable layers of this machine's containers, by container id. */
export interface ContainerLayers {
  kept(): readonly KeptContainer[];
  /** Whether this replica has a container that has been started. */
  hasRun(replicaId: ReplicaId): boolean;
  examine(id: string, signal: AbortSignal): Promise<OwnFiles>;
  /** Undefined if the peer may not read it, or the engine's storage driver has no such directory. */
  locate(id: string, signal: AbortSignal): Promise<Layer | undefined>;
  /**
   * Replaces the layer of a replica's container, which has never started, with the directory that `write` creates. False if the
   * container has started, has a layer that the peer cannot reach, or has another image than `image`, if that is given.
   */
  fill(replicaId: ReplicaId, image: string | undefined, write: (directory: string) => Promise<void>): Promise<boolean>;
  /** For a stopped container that `locate` cannot serve: its files as a tar archive. This reads its whole image. */
  pack(id: string, signal: AbortSignal): AsyncIterable<Uint8Array>;
  /** Like `fill`, for such an archive, which fits every image and engine. */
  unpack(replicaId: ReplicaId, archive: () => AsyncIterable<Uint8Array>, signal: AbortSignal): Promise<boolean>;
  /** Gives up a kept container. As a branch it stays in the engine, under a name that marks it as one. */
  release(id: string, as: 'branch' | 'removed'): Promise<void>;
}
