/** What happened in all runs together; a campaign in which any of them never happened proves little. */
export const NO_COUNTS = {
  turns: 0,
  /** Taken between two system calls of another thread. */
  nested: 0,
  backups: 0,
  failedBackups: 0,
  branches: 0,
  restores: 0,
  failedStarts: 0,
  repairs: 0,
  collections: 0,
  /** Chunks deleted by them. */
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
  /** Backups that no living machine held whole in the end. */
  beyondRescue: 0,
};
export type Counts = typeof NO_COUNTS;
