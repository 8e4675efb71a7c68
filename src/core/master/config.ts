import { durationMs } from '#model/ids.ts';

// Timeouts and limits of the master, which assigns the slots (instances) of tasks to machines.

export const DEFAULT_MASTER_CONFIG = {
  /** A machine whose supervisor answers but whose agent is silent counts as lost after this. Same as in membership. */
  agentDownMs: durationMs(5000),
  /** A runtime may be down this long before its tasks move: long enough for a restart of the engine. */
  runtimeDownMs: durationMs(10_000),
  /** Tasks leave a faulty machine after this, so that a fault that all machines share has been reported by all. */
  faultSettleMs: durationMs(10_000),
  /** A slot is not moved for the same fault again within this time, if the task may be its cause or the move failed. */
  faultMovePauseMs: durationMs(600_000),
  /** A proposal that is not applied within this time is presumed lost, and its slot is decided again. */
  proposalTimeoutMs: durationMs(5000),
  /** The most slots placed per evaluation; the rest follow in the next. */
  placeAtOnce: 1024,
  submissionsAtOnce: 512,
  /** Minimum interval between attempts to place waiting slots. */
  retryWaitingMs: durationMs(250),
  /** A machine that could not run a slot is avoided for it this long, doubled with each failure up to the cap. */
  avoidMs: durationMs(30_000),
  avoidCapMs: durationMs(600_000),
  /** A drained machine's next replica moves when the last one is healthy elsewhere, or after this. */
  drainStepMs: durationMs(10_000),
  /** How long a voter must have ranked best, with no machine failing, before leadership is transferred to it. */
  stableMs: durationMs(10_000),
  /** Pause between leadership transfers to one peer. Doubles, up to the cap, each time leadership comes back. */
  transferPauseMs: durationMs(60_000),
  transferPauseCapMs: durationMs(3_600_000),
  /** Entries that a peer may be behind the commit index and still count as caught up. */
  caughtUpEntries: 64,
};

export type MasterConfig = Readonly<typeof DEFAULT_MASTER_CONFIG>;
