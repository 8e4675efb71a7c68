import type { DataSetId } from '#model/backups.ts';
import type { VolumeReadings } from '#model/slowness.ts';

/** Asks a machine about its replica of a slot. The answer is `Readings`, or null if none runs there. */
export const METHOD_READINGS = 'slowness.readings';
/** What a machine has not read by then is left out of its answer, for which the asking peer waits a little longer. */
export const READ_MS = 1200;

/** Undefined unless the volume is mounted on this machine. */
export type ReadVolume = (set: DataSetId) => Promise<VolumeReadings | undefined>;
