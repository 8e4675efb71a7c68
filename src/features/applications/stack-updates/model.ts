import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import type { ClusterState } from '#core/state/types.ts';
import { ImagePins, ImageVersion } from '#model/image-pin.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema, Null, Str, Whole } from '#model/record-schemas.ts';
import { MAX_UPDATE_MS } from '#model/update-policy.ts';
import { TrialResult } from '#model/test-stacks.ts';
import { TaskSpec } from '#model/task-spec.ts';
import {
  DeploymentId,
  RevisionStep,
  STACK_LIMITS,
  StackName,
  StackSource,
} from '#features/applications/compose/model.ts';

export const UPDATES_VERSION = 11;
/** First records version in which a commit is tried again after a failure that is not its own. */
export const RETRIES_VERSION = 14;
/** First records version with trials, and with a minimum age. */
export const TRIALS_VERSION = 14;
/** First records version in which stopped services get new images too. */
export const STOPPED_SERVICES_VERSION = 15;
/** First records version in which an edit of files that are only read does not stop a stack with data. */
export const READ_ONLY_EDITS_VERSION = 15;
export const MAX_MIN_AGE_MS = 365 * 86_400_000;
export const UPDATE_LIMITS = { history: 10, failedVersions: 100, attempts: 3, reasonLength: 1024 } as const;
export const UPDATE_DEFAULTS = { monitorMs: 60_000, waitTimeoutMs: 300_000, windowMs: 3_600_000 } as const;

export const Names = Type.Array(StackName, { maxItems: STACK_LIMITS.services });
export const Reason = Str(UPDATE_LIMITS.reasonLength);
/** Cuts a text to the length of a `Reason`, or to a share of that length. */
export const fitted = (text: string, share = 1): string =>
  text.slice(0, UPDATE_LIMITS.reasonLength * share).toWellFormed();
const Ms = (minimum: number, description: string) => Type.Integer({ minimum, maximum: MAX_UPDATE_MS, description });

export const Timing = Closed({
  monitorMs: Ms(0, 'how long all services must stay healthy'),
  waitTimeoutMs: Ms(1000, 'how long they may take to become healthy'),
});

export const Precautions = Closed({
  try: Type.Optional(Type.Boolean({ description: 'first run the new version on a test stack' })),
  minAgeMs: Type.Optional(
    Type.Integer({
      minimum: 1000,
      maximum: MAX_MIN_AGE_MS,
      description: 'how long the cluster must have known an image',
    }),
  ),
});

export const UpdateRequest = Closed({
  ...Timing.properties,
  services: Type.Optional(Type.Array(StackName, { ...Names, minItems: 1, description: 'only these' })),
  retry: Type.Optional(Type.Boolean({ description: 'also try versions that have failed' })),
  force: Type.Optional(Type.Boolean({ description: 'also take an image that would no longer find its volumes' })),
  ...Precautions.properties,
});
export type UpdateRequest = Static<typeof UpdateRequest>;

export const Schedule = Closed({
  ...Timing.properties,
  cron: Str(128),
  timezone: Str(64),
  windowMs: Ms(1000, 'how long after each time an update may still stop the stack'),
  ...Precautions.properties,
});
export const StoredSchedule = Closed({ ...Schedule.properties, nextAt: Null(Whole()) });

/** README.md has the transitions. */
export const ACTIVE_STATES = ['preparing', 'starting', 'monitoring', 'reverting', 'restarting'] as const;
export const UpdateState = Type.Enum([
  ...ACTIVE_STATES,
  ...(['completed', 'unchanged', 'skipped', 'rolled-back', 'paused', 'superseded'] as const),
]);
export type UpdateState = Static<typeof UpdateState>;

const ImageChange = Closed({
  task: StackName,
  service: StackName,
  /** `from` and `to` are image ids. */
  from: Type.String(),
  to: Type.String(),
  /** The task's revision before the update. */
  revision: Whole(1),
  earlierPins: ImagePins,
  /** `fingerprints` and `builtAt` describe the new version. */
  fingerprints: Type.Array(ImageVersion.properties.fingerprint),
  builtAt: Whole(),
});

export const Commit = Closed({ id: Type.String({ pattern: '^[0-9a-f]{40,64}$' }), subject: Str(100) });
export type Commit = Static<typeof Commit>;

const TaskChange = Closed({
  task: StackName,
  /** It is empty for the owner of a group. */
  service: Str(128),
  /** `restart`: only the files of its group's volumes change. */
  action: Type.Enum(['create', 'update', 'restart', 'remove']),
  fields: Type.Array(Type.String()),
  /** The task's revision before the update. */
  revision: Whole(1),
});

/** A deployment that the update applies. Its specs are in `editedSpecs`. */
const Edit = Closed({
  id: DeploymentId,
  source: StackSource,
  revision: Type.Optional(RevisionStep),
  /** The `definitionVersion` that it was planned on. */
  basis: Str(32),
  changes: Type.Array(TaskChange),
  commit: Type.Optional(Commit),
  /** The stack's source and its newest revision with files, before the edit. */
  earlier: Closed({ source: StackSource, revision: Whole() }),
});
export type Edit = Static<typeof Edit>;

const Backups = Type.Array(Closed({ set: DataSetIdSchema, root: ChunkIdSchema }));

/** The new versions that were too young for a scheduled update. */
export const Waiting = Closed({
  services: Type.Array(Closed({ service: Str(128), until: Whole() }), { maxItems: STACK_LIMITS.services }),
  /** When the first of the updates that have waited in a row did so. */
  since: Whole(),
});
export type Waiting = Static<typeof Waiting>;

const Update = Closed({
  /** The log index at which the update began. */
  id: Whole(),
  state: UpdateState,
  reason: Reason,
  startedAt: Whole(),
  /** When the update entered its present state. */
  changedAt: Whole(),
  request: UpdateRequest,
  isScheduled: Type.Boolean(),
  /** The update does not stop the stack after this time. */
  deadline: Whole(),
  attempt: Whole(1),
  /** The tasks that have a backup policy only for this update. */
  lent: Type.Optional(Names),
  /** The list is empty until the new images are recorded, and for an edit. */
  changes: Type.Array(ImageChange),
  edit: Type.Optional(Edit),
  /** An edit was skipped for a reason that says nothing about its files, so the follower of its repository begins it again. */
  isPostponed: Type.Optional(Type.Literal(true)),
  /** That reason is an error, such as a failed pull. Otherwise the stack was busy until the deadline. */
  isAfterError: Type.Optional(Type.Literal(true)),
  trial: Type.Optional(TrialResult),
  /** The `versionsDigest` of the versions that have passed the trial. */
  passed: Type.Optional(Str(32)),
  waiting: Type.Optional(Waiting),
  applied: Type.Optional(
    Closed({
      index: Whole(),
      /** The `stackVersion` and the `definitionVersion` after the update's last change. */
      version: Str(32),
      definition: Str(32),
      /** No data is at stake, so the stack's replicas are replaced one by one. */
      isRolling: Type.Boolean(),
      /** The stack has data, but the edit changes only files that are read. Since version 15. */
      isReadOnlyEdit: Type.Optional(Type.Literal(true)),
      /** `tasks` were not stopped before the update. Of these, `healthy` were healthy, and `delayed` wait until clients are admitted. */
      tasks: Names,
      healthy: Names,
      delayed: Names,
      /** The tasks that had ended before the update, such as a migration. Any other updated task fails the update if it ends. */
      ended: Names,
      backups: Backups,
      /** Why clients may have written since the backups. */
      served: Type.Optional(Reason),
      /** The tasks that start with the new versions, but cannot connect outside the stack until clients are admitted. */
      offline: Type.Optional(Names),
      /** Data outside the stack that the new versions may change. `pinned`: the backups that are kept only for this update. */
      elsewhere: Type.Optional(Closed({ tasks: Names, backups: Backups, pinned: Backups })),
      /** The state of the backup that is taken once the new versions are healthy. Clients are admitted only after that backup. */
      newBackup: Type.Optional(Type.Enum(['due', 'taken'])),
    }),
  ),
  /** This field is set from `reverting` on. With `isRetried`, the new version was not at fault, and another attempt follows. */
  rollback: Type.Optional(Closed({ withData: Type.Boolean(), isRetried: Type.Boolean() })),
});
export type Update = Static<typeof Update>;
export type Applied = NonNullable<Update['applied']>;

const StackUpdates = Closed({
  /** The updates that have ended, oldest first. */
  history: Type.Array(Update),
  /** Each entry has the fingerprint of an image that failed, or the fingerprints of images that were rolled back together. */
  failed: Type.Array(Type.Array(Type.String())),
});

// The key of each of these tables is the stack's name.
export const stackUpdates = defineRecord({
  prefix: 'stack-update',
  schema: StackUpdates,
  restorable: true,
});
/** The update that is under way. It moves to `stackUpdates` when it ends. */
export const activeUpdates = defineRecord({ prefix: 'stack-updating', schema: Update });
export const updateSchedules = defineRecord({
  prefix: 'stack-update-schedule',
  schema: StoredSchedule,
  restorable: true,
  exportedSince: UPDATES_VERSION,
});

// The key of these two tables is `STACK:TASK`.
/** The specs that an edit creates or changes, until its update ends. */
export const editedSpecs = defineRecord({ prefix: 'stack-update-spec', schema: TaskSpec });
/** The specs that the last edit changed or removed, for as long as it can be undone. */
export const earlierSpecs = defineRecord({ prefix: 'stack-undo-spec', schema: TaskSpec });

/** The tasks that the update changes, whether by new images or by an edit. */
export const changedTasks = ({
  edit,
  changes,
}: Update): readonly { readonly task: string; readonly service: string; readonly revision: number }[] =>
  edit?.changes ?? changes;

export const endedUpdates = (state: ClusterState, stack: string): readonly Update[] =>
  stackUpdates.get(state, stack)?.history ?? [];

export const UpdateView = Type.Object({
  id: Type.Number(),
  state: UpdateState,
  summary: Type.String(),
  startedAt: Type.Number({ description: 'epoch ms' }),
  isScheduled: Type.Boolean(),
  changes: Type.Array(Type.Pick(ImageChange, ['service', 'from', 'to'])),
  edits: Type.Optional(
    Type.Array(Type.Pick(TaskChange, ['service', 'action', 'fields']), { description: 'of new files' }),
  ),
  commit: Type.Optional(Commit),
  backups: Type.Array(Type.Object({ set: Type.String(), id: Type.String() }), { description: 'from before it' }),
  trial: Type.Optional(TrialResult),
  waiting: Type.Optional(Waiting),
});
export type UpdateView = Static<typeof UpdateView>;

export const UpdatesView = Type.Object({
  items: Type.Array(UpdateView, { description: 'newest first' }),
  schedule: Type.Optional(StoredSchedule),
  excluded: Type.Array(Type.Object({ service: Type.String(), reason: Type.String() }), {
    description: 'services that an update leaves as they are',
  }),
  warnings: Type.Array(Type.String(), { description: 'what would make a failed update pause' }),
});
export type UpdatesView = Static<typeof UpdatesView>;

export const isUnderWay = ({ state }: Pick<Update, 'state'>): boolean => ACTIVE_STATES.some((one) => one === state);

/** Whether the update is still in the attempt and state that a step was decided on. */
export const isAt = (
  update: Update | undefined,
  { id, attempt, state }: Pick<Update, 'id' | 'attempt' | 'state'>,
): boolean => update?.id === id && update.attempt === attempt && update.state === state;

/** Whether the master's service has to carry out the update's present step. The controller decides all other steps. */
export const hasWork = ({ state, applied }: Update): boolean =>
  state === 'preparing' || state === 'reverting' || (state === 'starting' && applied?.newBackup === 'due');
