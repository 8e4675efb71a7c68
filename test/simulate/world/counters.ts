/** What happened in a run, counted. */
export const NO_TALLY = {
  elections: 0,
  crashes: 0,
  agentCrashes: 0,
  engineCrashes: 0,
  stalls: 0,
  freezes: 0,
  reads: 0,
  cuts: 0,
  heals: 0,
  joins: 0,
  /** Epochs begun by force, and machines that joined one, by themselves or by order. */
  recoveries: 0,
  rejoins: 0,
  /** Disks restored from a snapshot. */
  rollbacks: 0,
  /** One of two machines won at the tie-breaker; its store was emptied or rolled back. */
  takeovers: 0,
  storeRollbacks: 0,
  drains: 0,
  snapshots: 0,
  falseDeaths: 0,
  leaseExpiries: 0,
  /** Replicas frozen at the end of their lease, and thawed by a renewal. */
  fences: 0,
  thaws: 0,
  revivals: 0,
  /** Times a machine became caretaker of a side without a majority; replicas such sides started, and what became of them. */
  caretakers: 0,
  provisionalStarts: 0,
  adoptions: 0,
  drops: 0,
  /** Backups that became the newest, branches, replicas that began with a backup, and with the data of their machine. */
  backups: 0,
  branches: 0,
  restores: 0,
  resumed: 0,
  /** Planned moves that ended with their last backup. */
  handOvers: 0,
  messages: 0,
  events: 0,
};
export type Tally = { -readonly [K in keyof typeof NO_TALLY]: number };
