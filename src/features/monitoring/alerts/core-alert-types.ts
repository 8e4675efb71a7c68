// The names of alerts. The page bundles this file, so it imports no schema.

/** A stored webhook with all of these takes every type; see `eventsOf`. */
export const FIRST_ALERT_TYPES = ['machine.lost', 'task.failing', 'backup.stale', 'branch.created'] as const;
export const ALERT_TYPES = [
  ...FIRST_ALERT_TYPES,
  'backup.shrunk',
  'backup.mismatch',
  'replication.degraded',
  'replication.stalled',
  'replication.error',
  'replication.mismatch',
  'machine.fault',
  'task.waiting',
  'offsite.stale',
  'offsite.damaged',
  'certificate.expiring',
  'certificate.failed',
  'reboot.stopped',
  'update.available',
  'update.completed',
  'update.failed',
  'update.paused',
  'capacity.short',
  'tie-breaker.failing',
  'git.held',
  'git.failing',
  'backup.rewritten',
  'check.failed',
  'check.not-tried',
] as const;
