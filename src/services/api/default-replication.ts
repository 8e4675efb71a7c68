import type { ClusterView } from '#core/master/cluster-view.ts';
import { mayReplicate } from '#core/master/place-on-cluster.ts';
import { dataSetsOf } from '#core/state/apply-data.ts';
import { dataSetLocation } from '#core/state/data-location.ts';
import {
  mayOwnLastingData,
  REPLICATION_SETTING,
  withDefaultProtection,
  withoutDefaultBackup,
} from '#core/state/default-protection.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isRecord } from '#model/schema-check.ts';
import { asksForBackup } from '#model/task-document-words.ts';
import { DEFAULT_BACKUP } from '#model/task-document-backup.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import {
  DEFAULT_REPLICATION,
  MAX_COPIES,
  PROTECTION_VERSION,
  REPLICATED_BACKUP_EVERY_MS,
  type ReplicationPolicy,
  replicationIssues,
} from '#model/task-replication.ts';
import type { TaskSpec } from '#model/task-spec.ts';

// What a task gets when its document says nothing about replication.

type Fields = Record<string, unknown>;
type View = Pick<ClusterView, 'state' | 'facts' | 'isAlive'>;

/**
 * `parsed` is the spec of `document`, and replaces `before`. Unless the document says `none`, replicated data stays so, also that
 * of a removed task. A new task with volumes is replicated at once. An existing one is converted later, while it runs.
 */
export function withDefaultReplication(
  view: View,
  parsed: TaskSpec,
  document: unknown,
  before: TaskSpec | undefined,
): TaskSpec {
  const { state } = view;
  if (parsed.replication !== undefined) return parsed;
  const given = isRecord(document) ? document : {};
  const kept = before === undefined ? policyOfData(state, parsed) : before.replication;
  if (kept !== undefined && given.replication === undefined) return keepReplicated(parsed, given, kept, before);
  const spec = withOwnersChoices(state, parsed, given);
  // The data leaves the replicated volume through a backup.
  if (kept !== undefined && given.backup === undefined && spec.group === undefined)
    return {
      ...spec,
      backup: spec.backup ?? before?.backup ?? DEFAULT_BACKUP,
      ...(given.onPartition === undefined && { onPartition: 'stop' }),
    };
  if (!isKnownToHaveVolumes(state, spec, before)) return spec;
  const canReplicate = (replicated: TaskSpec): boolean =>
    before === undefined && given.replication === undefined && mayReplicate(view, replicated);
  const { replication, backup, onPartition } = withDefaultProtection(state, spec, canReplicate);
  if (replication !== undefined) return replicate(spec, given, replication, undefined);
  return spec.backup === undefined && backup !== undefined ? { ...spec, backup: DEFAULT_BACKUP, onPartition } : spec;
}

/** Records what the document rules out, so that no default adds it later. */
function withOwnersChoices(state: ClusterState, spec: TaskSpec, given: Fields): TaskSpec {
  if (!clusterSupports(state, PROTECTION_VERSION)) return spec;
  const refusesBackups = given.backup !== undefined && !asksForBackup(given.backup);
  if (!mayOwnLastingData(spec)) return refusesBackups ? withoutDefaultBackup(state, spec) : spec;
  // Protecting its image's volumes would make it exclusive.
  const mayRunTwice = spec.runtime === 'docker' && ownDataVolumes(spec).length === 0 && given.onPartition === 'keep';
  const isNone = given.replication !== undefined || (mayRunTwice && !refusesBackups);
  const chosen: TaskSpec = isNone ? { ...spec, noReplication: true } : spec;
  return spec.backup === undefined && (refusesBackups || mayRunTwice) ? withoutDefaultBackup(state, chosen) : chosen;
}

/** The volumes of an image are known once it has started, and afterwards by the data that they have left. */
function isKnownToHaveVolumes(state: ClusterState, spec: TaskSpec, before: TaskSpec | undefined): boolean {
  if (ownDataVolumes(spec).length > 0) return true;
  // This setting also covers a work directory or a container that is backed up.
  if (spec.backup !== undefined && state.settings.get(REPLICATION_SETTING) === 'sync') return true;
  if (spec.runtime !== 'docker' || !clusterSupports(state, PROTECTION_VERSION)) return false;
  if (before === undefined) return spec.backup === undefined && dataSetsOf(state, spec.name).length > 0;
  return before.backup !== undefined && taskNamed(state, spec.name)?.imageVolumes !== undefined;
}

function keepReplicated(spec: TaskSpec, given: Fields, kept: ReplicationPolicy, before?: TaskSpec): TaskSpec {
  const replicated = replicate(spec, given, kept, before);
  const details = replicationIssues(replicated);
  if (details.length === 0) return replicated;
  throw new TaskOrgError('invalid_input', `the volumes of ${spec.name} are replicated, which this document rules out`, {
    details,
    hint: 'nothing was changed; to end replication, set replication to none',
  });
}

/** The record of a volume outlives its task, but does not have the task's settings. */
function policyOfData(state: ClusterState, { name }: TaskSpec): ReplicationPolicy | undefined {
  const data = dataSetLocation(state, dataSetOf(name, 0));
  if (data.kind !== 'replicated') return undefined;
  const copies = data.inSync.length;
  return { ...DEFAULT_REPLICATION, copies: Math.min(MAX_COPIES, Math.max(DEFAULT_REPLICATION.copies, copies)) };
}

/** As if the document had asked for `replication`. */
function replicate(
  spec: TaskSpec,
  given: Fields,
  replication: ReplicationPolicy,
  before: TaskSpec | undefined,
): TaskSpec {
  const backup = given.backup === undefined ? DEFAULT_BACKUP : spec.backup;
  const hasInterval = (isRecord(given.backup) ? given.backup.every : given.backup) !== undefined;
  // A conversion keeps the interval, and applying the same document afterwards must change nothing.
  const keepsInterval = hasInterval || backup?.everyMs === before?.backup?.everyMs;
  return {
    ...spec,
    replication,
    ...(backup && { backup: keepsInterval ? backup : { ...backup, everyMs: REPLICATED_BACKUP_EVERY_MS } }),
    ...(given.onPartition === undefined && { onPartition: 'stop' }),
  };
}
