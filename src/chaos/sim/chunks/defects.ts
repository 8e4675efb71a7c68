// Planted defects of backups and collection: each breaks one rule, outside of the real code where that is possible, and has to be
// caught within a few thousand interleavings.

export const CHUNK_DEFECTS = {
  'no-pins': 'a holder answers what it has, and keeps it no longer for that',
  'no-grace': 'a collection takes whatever is not marked or pinned, however new it is',
  'stale-marks': 'a collection marks by whatever records are at hand',
  'half-marks': 'a collection sweeps by half of its marks',
  'branches-forgotten': 'a collection marks backups, and no branches',
  'fsync-lies': 'chunks are said to be on disk that are not',
  'record-first': 'a backup is recorded before its chunks are with its holders',
  'has-everything': 'a holder says that it has whatever it is asked for',
  'repair-names-early': 'repair names new holders before they have the chunks',
  'ages-with-the-clock': 'a clock set forward makes everything old',
} as const;
export type ChunkDefect = keyof typeof CHUNK_DEFECTS;
