import { type Static, Type } from 'typebox';
import type { Command } from '#model/commands.ts';
import { TaskOrgError } from '#model/errors.ts';
import { Closed, SlotNumber, Str, TaskIdSchema } from '#model/record-schemas.ts';
import type { ContainerLayers } from '#ports/container-layers.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';

export interface FilesContext extends Pick<FeatureContext, 'driver' | 'transport' | 'clock' | 'log'> {
  readonly blobs: BlobService;
  /** Undefined on a machine without Docker. */
  readonly layers: () => ContainerLayers | undefined;
  readonly closing: AbortSignal;
}

/** The name of a snapshot's only part. */
export const PART = 'layer';
/** The only file in that part, if the layer had to be read through the engine. */
export const ARCHIVE = 'files.tar';
/** For one look at a container. */
export const EXAMINE_MS = 10_000;

/** Asks a slot's previous machine to save its container's files. It answers at once. */
export const METHOD_SAVE = 'container-files.save';
export const SaveRequest = Closed({ taskId: TaskIdSchema, slot: SlotNumber });
export type SaveRequest = Static<typeof SaveRequest>;
export const SaveAnswer = Closed({
  /** `done`: the files are recorded, or there are none. `failed`: the last attempt did, and another has begun. */
  state: Type.Enum(['done', 'saving', 'failed']),
  error: Str(1024),
});
export type SaveAnswer = Static<typeof SaveAnswer>;

export const metaOf = ({ driver, clock }: FilesContext) => ({ by: driver.peer.self, at: clock.wall() });

/** A refusal is no error: the task has changed, so nobody needs the files. */
export async function commit({ driver }: FilesContext, command: Command): Promise<void> {
  const outcome = await driver.propose(command);
  if (!outcome.ok) throw new TaskOrgError('no_quorum', outcome.message, { retryable: true });
}
