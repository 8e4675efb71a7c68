import { type Static, Type } from 'typebox';
import { Duration, Size } from '#model/document-fields.ts';
import { CLOSED, Closed, Null, Str, Whole } from '#model/record-schemas.ts';
import { MIN_BANDWIDTH_BYTES_PER_SECOND, type StoreConnection } from '#model/store-location.ts';
import { Check, Failure, Keep, RunKind, RunRequest, RunResult, Snapshot, TargetName, TargetSettings } from './model.ts';

const YEAR_MS = 366 * 86_400_000;
const PEBIBYTE = 1024 ** 5;
const Flag = (description: string) => Type.Optional(Type.Boolean({ description }));
const Off = Type.Literal('off');

// Checked by hand: a schema error would quote the value.
const Secret = (description: string) => Type.Unknown({ description });
const Credentials = Secret('as the connection flags give them');

/** What `add` and `update` have in common. An update leaves out what stays. */
export const SettingsBody = Closed({
  schedule: Type.Optional(
    Type.String({ maxLength: 128, description: 'an interval of 10s or more, or a cron pattern; 1h by default' }),
  ),
  timezone: Type.Optional(Type.String({ maxLength: 64, description: 'of the cron pattern; UTC by default' })),
  keep: Type.Optional(
    Type.Union([Keep.properties.last, Type.Literal('tiered'), Type.Partial(Keep, CLOSED)], {
      description: 'tiered (the default): last 3, hourly 24, daily 7, weekly 4, monthly 12',
      expected: 'a whole number from 1 to 1000, tiered, or {last, minutely, hourly, daily, weekly, monthly}',
    }),
  ),
  bwlimit: Type.Optional(Type.Union([Off, Size(MIN_BANDWIDTH_BYTES_PER_SECOND, PEBIBYTE, 'bytes per second')])),
  appendOnly: Flag('never delete anything'),
  images: Flag('true by default'),
  staleAfter: Type.Optional(
    Type.Union([Type.Literal('auto'), Duration(1000, 3 * YEAR_MS, 'auto: 2.5 intervals, and 15m at least')]),
  ),
  node: Type.Optional(Null(Type.String({ maxLength: 128, description: 'the only machine that may run it' }))),
  verifyEvery: Type.Optional(Type.Union([Off, Duration(10_000, YEAR_MS, '1d by default')])),
  sample: Type.Optional(Size(1, PEBIBYTE, 'how much each scheduled check reads; 256m by default')),
});
export type SettingsBody = Static<typeof SettingsBody>;

export const AddBody = Closed({
  name: TargetName,
  location: Secret('as the URL and the connection flags give it'),
  credentials: Type.Optional(Credentials),
  recoveryKey: Type.Optional(Secret('in its text form; a dry run needs none')),
  adopt: Flag("continue another cluster's snapshots; needs their recovery key"),
  dryRun: Flag('only test the target'),
  ...SettingsBody.properties,
});
export type AddBody = Static<typeof AddBody>;

export const Added = Type.Object({
  name: Type.String(),
  url: Type.String(),
  testedOn: Type.String({ description: "the machine's name" }),
  isNew: Type.Boolean({ description: 'the location had no recovery key yet' }),
  snapshots: Type.Number({ description: 'those that were there' }),
  keyMark: Type.Optional(Type.String({ description: 'after a rotation: what a new recovery key must be made with' })),
});
export type Added = Static<typeof Added>;

export const UpdateBody = Closed({
  credentials: Type.Optional(Credentials),
  ...SettingsBody.properties,
  dryRun: Type.Optional(Type.Boolean({ description: 'return the target as it would be, and change nothing' })),
});
export type UpdateBody = Static<typeof UpdateBody>;

export const VerifyBody = Closed({
  sample: Type.Optional(Type.Union([Type.Literal('all'), Size(1, PEBIBYTE, "the target's sample by default")])),
});
export type VerifyBody = Static<typeof VerifyBody>;

export const PruneBody = Closed({
  snapshots: RunRequest.properties.remove,
  credentials: Type.Optional(Secret('for this run alone; an append-only target needs them')),
});
export type PruneBody = Static<typeof PruneBody>;

export const Queued = Type.Object({ id: Type.Number({ description: 'find it in `runs`, and then in `results`' }) });
export type Queued = Static<typeof Queued>;

export const RunProgress = Type.Object({
  step: Str(300),
  /** Sent by a backup, or read by a check. */
  bytes: Whole(),
  totalBytes: Type.Optional(Whole()),
  /** Why a request to the target is being retried. Empty once one has succeeded. */
  retrying: Type.Optional(Str(300)),
});
export type RunProgress = Static<typeof RunProgress>;

export const TargetStatus = Type.Object({
  state: Type.Enum(['damaged', 'stale', 'failing', 'new', 'incomplete', 'ok'], {
    description: 'the first that applies',
  }),
  ageMs: Null(Type.Number({ description: "of the newest snapshot's data" })),
  isStale: Type.Boolean(),
  staleAfterMs: Type.Number(),
  nextRunAt: Null(Type.Number()),
  failures: Type.Number({ description: 'of backups and checks, in a row' }),
  lastError: Type.Optional(Type.Object({ ...Failure.properties, at: Type.Number() })),
  snapshot: Type.Optional(Snapshot),
  check: Type.Optional(Check),
  runs: Type.Array(
    Type.Object({
      id: Type.Number(),
      kind: RunKind,
      node: Type.Optional(Type.String({ description: 'absent while it waits' })),
      nodeName: Type.Optional(Type.String()),
      startedAt: Type.Optional(Type.Number()),
      progress: Type.Optional(RunProgress),
    }),
    { description: 'the current one first; it has progress only if its machine has answered' },
  ),
  results: Type.Array(RunResult, { description: 'newest first' }),
});
export type TargetStatus = Static<typeof TargetStatus>;

export const TargetView = Type.Object({
  name: Type.String(),
  url: Type.String(),
  endpoint: Type.Optional(Type.String()),
  addedAt: Type.Number(),
  settings: TargetSettings,
  nodeName: Type.Optional(Type.String({ description: 'of `settings.node`' })),
  ...TargetStatus.properties,
  onlyHistoryOf: Type.Optional(
    Type.Array(Type.String(), { description: 'tasks with `history: offsite`, if no other target has a snapshot' }),
  ),
  warnings: Type.Optional(Type.Array(Type.String(), { description: 'of a change or removal: the history that ends' })),
});
export type TargetView = Static<typeof TargetView>;

export const TargetAccess = Type.Object({
  location: Type.Unknown(),
  credentials: Type.Unknown(),
  recoveryKey: Type.String(),
});
export interface TargetAccess extends StoreConnection {
  readonly recoveryKey: string;
}
