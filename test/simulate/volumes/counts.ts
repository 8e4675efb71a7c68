/** Event counts over all seeds. A campaign in which any count stays zero proves little. */
export const NO_COUNTS = {
  writes: 0,
  discards: 0,
  flushes: 0,
  mounts: 0,
  /** Mounts that a restarted volume server continued. */
  reopened: 0,
  /** Terms that a member opened while the task was stopped, and the edits that were announced in them. */
  termsAtRest: 0,
  edits: 0,
  /** Writes of a primary whose successor had opened the volume. */
  supersededWrites: 0,
  /** Flushes that such a primary answered without the other copies. */
  detachedFlushes: 0,
  refusedTerms: 0,
  added: 0,
  dropped: 0,
  withdrawn: 0,
  refusedCommands: 0,
  resyncedPieces: 0,
  /** Resyncs that skipped extents because of a bookmark. */
  resumedResyncs: 0,
  /** Writes that did not wait for marks which were being saved. */
  markedAhead: 0,
  /** Pieces that a crashed primary took from a member that had not crashed. */
  adoptedPieces: 0,
  healedBlocks: 0,
  moves: 0,
  powerCuts: 0,
  serverKills: 0,
  wipedDisks: 0,
  rolledBackDisks: 0,
  corruptions: 0,
  /** Flushes that were timed while a replica was dead. */
  timedFlushes: 0,
};
export type Counts = typeof NO_COUNTS;
