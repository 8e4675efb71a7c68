import { testStackNoun } from '#core/state/test-stack-noun.ts';
import type { ClusterState } from '#core/state/types.ts';
import { formatDuration } from '#model/human-units.ts';
import { restoreCommandLine } from '#model/restore-command.ts';
import type { TrialResult } from '#model/test-stacks.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import { type Applied, type Commit, changedTasks, fitted, type Update, type Waiting } from '../model.ts';

const NAMES_SHOWN = 3;

const listed = (names: readonly string[]): string =>
  names.slice(0, NAMES_SHOWN).join(', ') + (names.length > NAMES_SHOWN ? ' and others' : '');

export const describeElsewhere = (tasks: readonly string[]): string =>
  tasks.length === 0 ? 'data outside the cluster' : `the data of ${listed(tasks)}, outside this stack`;

/** The advice stops the stack first, because a new version that restarts would convert the restored data again. */
export function adviseOnElsewhere(stack: string, { backups: own, elsewhere }: Applied, isRolledBack = false): string {
  const { tasks = [], backups = [] } = elsewhere ?? {};
  const compose = `task-org compose -p ${stack}`;
  const restores = backups.map(({ set, root }) => restoreCommandLine(set, root));
  const steps = [
    `${compose} stop`,
    ...(restores.length > 0 ? restores : ['(restore it yourself)']),
    ...(isRolledBack ? [] : [`${compose} update --rollback${own.length > 0 ? ' --with-data' : ''}`]),
    `${compose} start`,
  ];
  return `A rollback does not restore ${describeElsewhere(tasks)}. To take that back too, for all its users: ${steps.join('; ')}`;
}

export const describeCommit = ({ id, subject }: Commit): string => `commit ${id.slice(0, 7)} "${subject}"`;

const roughly = (ms: number): string => formatDuration(Math.max(1, Math.round(ms / 1000)) * 1000);
const timeOf = (ms: number): string => `${new Date(ms).toISOString().slice(0, 19)}Z`;

export function describeTrial(state: ClusterState, stack: string, trial: TrialResult): string {
  const { outcome, reason, service, startMs = 0 } = trial;
  const noun = testStackNoun(state);
  if (outcome === 'passed') return `the trial has passed: the ${noun} was healthy after ${roughly(startMs)}`;
  const what = outcome === 'failed' ? `failed its trial on a ${noun}` : 'could not be tried';
  const output = service === undefined ? '' : `; the ${noun}'s output: task-org try ${stack} --logs`;
  return `the new version ${what}: ${fitted(reason, 3 / 4)}${output}`;
}

/** How long clients have to wait, judging by the trial. Empty without a trial. */
export const describeExpectation = (trial: TrialResult | undefined): string =>
  trial?.startMs === undefined
    ? ''
    : ` (by its trial, expect about ${roughly(trial.startMs)} of downtime, plus the backups)`;

export function describeWaiting({ services }: Waiting): string {
  const last = Math.max(...services.map(({ until }) => until));
  return `it waits until ${timeOf(last)}, when the new version of ${listed(services.map(({ service }) => service))} has the minimum age`;
}

/** Describes an update in one or two sentences, for events, alerts, the command line and the page. */
export function describeUpdate(stack: string, update: Update): string {
  const { state, reason, applied, rollback, edit } = update;
  const all = changedTasks(update).flatMap(({ service }) => service || []);
  const absent = state === 'completed' ? undefined : state === 'restarting' ? 'create' : 'remove';
  const present = all.filter(
    (name) => !edit?.changes.some(({ service, action }) => service === name && action === absent),
  );
  const what = listed(present) || 'its services';
  const withData = rollback?.withData && applied?.backups.length ? ', with the data from before' : '';
  const because = reason && `: ${reason}`;
  const commit = edit?.commit && describeCommit(edit.commit);
  const [to, prefix] = commit ? [` to ${commit}`, `stack ${stack}: ${commit}:`] : ['', `stack ${stack}:`];
  switch (state) {
    case 'preparing':
      return `${prefix} ${reason || (edit ? 'checking its new files' : 'looking for newer images')}`;
    case 'starting':
      if (applied?.newBackup !== undefined) return `${prefix} backing up the data of the new version of ${what}`;
      return `${prefix} starting the new version of ${what}${applied?.isRolling || applied?.served ? '' : `, closed to clients${describeExpectation(update.trial)}`}`;
    case 'monitoring':
      return `${prefix} the new version of ${what} serves clients, and is being monitored`;
    case 'reverting':
      return `${prefix} rolling back${withData}${because}`;
    case 'restarting':
      return `${prefix} starting the earlier version of ${what}`;
    case 'completed':
      return `stack ${stack} was updated${to}: ${what}`;
    case 'unchanged':
      return reason ? `stack ${stack} was not updated${because}` : `stack ${stack} is up to date`;
    case 'skipped':
      if (update.isPostponed) return `the update of stack ${stack}${to} was postponed${because}`;
      return `stack ${stack} could not be updated${to}, and is unchanged${because}`;
    case 'rolled-back':
      return `the update of stack ${stack}${to} was rolled back${withData}${because}`;
    case 'paused':
      return `the update of stack ${stack}${to} is paused${because}`;
    case 'superseded':
      return `the update of stack ${stack}${to} was given up${because}`;
  }
}

/** What the user should know or do after an update that has ended. */
export function adviseAfter(stack: string, update: Update): string {
  const { state, applied, rollback } = update;
  const elsewhere = (state === 'paused' || state === 'rolled-back') && applied?.elsewhere;
  const added = update.edit?.changes.flatMap(({ action, service }) => (action === 'create' && service) || []) ?? [];
  const leftData =
    state === 'rolled-back' && added.length > 0 && `Any data of the added ${listed(added)} is kept: task-org volume ls`;
  return [
    adviseOnStack(stack, update),
    adviseOnTrial(stack, update),
    adviseOnWaiting(stack, update),
    leftData,
    elsewhere && adviseOnElsewhere(stack, applied, rollback !== undefined),
  ]
    .filter(Boolean)
    .join('. ');
}

/** The link of a commit has its own advice. */
function adviseOnTrial(stack: string, { state, trial, edit, isScheduled }: Update): string | undefined {
  const update = `task-org compose -p ${stack} update`;
  if (state !== 'skipped' || edit?.commit !== undefined) return undefined;
  if (trial?.outcome === 'failed' && edit === undefined) return `To try this version again: ${update} --try --retry`;
  if (trial?.outcome !== 'not-tried') return undefined;
  return `To update without a trial, ${isScheduled ? `run ${update}, or set the schedule again without --try` : 'leave out --try'}`;
}

function adviseOnWaiting(stack: string, { waiting, request }: Update): string | undefined {
  if (waiting === undefined) return undefined;
  const hasRestarted = waiting.services.some(({ until }) => until > waiting.since + (request.minAgeMs ?? 0));
  const history = `It has waited since ${timeOf(waiting.since)}, as the wait begins anew when a tag moves or a clock is wrong. `;
  return `${hasRestarted ? history : ''}To update now: task-org compose -p ${stack} update`;
}

function adviseOnStack(stack: string, { state, applied, rollback }: Update): string | undefined {
  const update = `task-org compose -p ${stack} update`;
  if (state === 'rolled-back' && rollback?.withData && applied?.backups.length)
    return `Data written since the update is kept as ${UNDO_POINT_TEXT}: task-org volume branches`;
  if (state === 'rolled-back' && applied?.isReadOnlyEdit)
    return `The data was not taken back. If the new files changed it, restore the point before the update: task-org history ${stack}`;
  if (state === 'superseded' && applied?.backups.length)
    return `Its backups from before are kept: ${update} --status --format json`;
  if (state !== 'paused') return undefined;
  if (rollback !== undefined) return `See task-org compose -p ${stack} logs. To resume updates: ${update}`;
  const withData = applied?.backups.length ? ' [--with-data]' : '';
  return `To go back: ${update} --rollback${withData}. To keep this version or take a newer one: ${update}`;
}
