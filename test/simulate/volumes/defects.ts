// Planted defects. Each is in the simulator's driver or wraps a core, and must be caught within a few hundred seeds.

export const VOLUME_DEFECTS = {
  'early-ack': 'a replica acknowledges a flush when it arrives',
  'stale-promoted': 'a copy that is not in the committed set is promoted',
  'uncommitted-removal': 'the primary stops waiting for a member when it proposes its removal',
  'write-before-mark': 'a write does not wait until its mark is durable',
  'read-before-checkpoint': 'a new primary reads the device before its opening checkpoint',
  'newcomer-not-awaited': 'flushes do not wait for a copy whose membership is proposed',
  'old-term-accepted': 'a copy accepts a primary of an earlier term',
  'rollback-unnoticed': 'a member is promoted without a check of its header',
  'damage-ignored': 'the primary ignores the checksums of its own blocks',
  'new-checksums': 'a copy computes new checksums for the pieces that it is sent',
  'no-window': 'writes never wait for a slow copy',
  'full-resync': 'a returning copy is compared in full',
  'bookmark-too-far': 'a resync continues one extent after its bookmark',
  'bookmark-hides-writes': 'a resync skips extents below its bookmark that were written since',
  'crashed-primary-wins': 'a primary that has crashed overwrites a member that has not',
  'crash-forgotten': 'a copy counts as closed cleanly although its recovery was interrupted',
  'detached-checkpoint': 'a primary takes checkpoints after it was detached from its copies',
  'late-tick': 'the primary is woken a second late',
} as const;
export type VolumeDefect = keyof typeof VOLUME_DEFECTS;
