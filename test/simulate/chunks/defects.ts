// Planted defects in backups and garbage collection. Each breaks one rule, outside the real code where possible, and
// must be caught within a few thousand interleavings.

export const CHUNK_DEFECTS = {
  'no-pins': 'a holder does not pin the chunks that it reports having',
  'no-grace': 'garbage collection deletes unmarked, unpinned chunks however new they are',
  'stale-marks': 'garbage collection marks from outdated records',
  'half-marks': 'garbage collection loses half of its marks',
  'branches-forgotten': 'garbage collection marks backups but not branches',
  'fsync-lies': 'fsync returns without making chunks durable',
  'record-first': 'a backup is recorded before its holders have the chunks',
  'has-everything': 'a holder reports having every chunk that it is asked about',
  'repair-names-early': 'repair records new holders before they have the chunks',
  'ages-with-the-clock': 'chunk ages follow the wall clock, which can jump forward',
} as const;
export type ChunkDefect = keyof typeof CHUNK_DEFECTS;
