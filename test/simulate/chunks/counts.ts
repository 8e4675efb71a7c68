/** Event counts over all runs. A campaign in which any count stays zero proves little. */
export const NO_COUNTS = {
  turns: 0,
  /** Turns taken between two system calls of another thread. */
  nested: 0,
  backups: 0,
  failedBackups: 0,
  branches: 0,
  restores: 0,
  failedStarts: 0,
  repairs: 0,
  collections: 0,
  /** Chunks that garbage collection deleted. */
  collected: 0,
  discarded: 0,
  moves: 0,
  agentDeaths: 0,
  powerCuts: 0,
  cutsInWork: 0,
  lostMachines: 0,
  cutCables: 0,
  fullDisks: 0,
  rotten: 0,
  clockJumps: 0,
  /** Backups that could not be restored from the surviving machines at the end. */
  beyondRescue: 0,
};
export type Counts = typeof NO_COUNTS;
