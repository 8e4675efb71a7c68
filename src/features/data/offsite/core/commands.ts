import { type Static, type TProperties, Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import { digestOf } from '#core/state/stable.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { formatBytes } from '#model/human-units.ts';
import { CLOSED, Closed, NodeIdSchema, Whole } from '#model/record-schemas.ts';
import {
  type Attempt,
  attemptOf,
  Failure,
  Findings,
  formerTargets,
  OFFSITE_LIMITS,
  pins,
  Roots,
  type Run,
  RunRequest,
  type RunResult,
  Sealed,
  Snapshot,
  Target,
  TargetName,
  TargetSettings,
  targets,
} from '../model.ts';
import { withReason } from './machines.ts';

const name = TargetName;
const NO_TARGET = refused('not_found', 'there is no such target');
const SUPERSEDED = refused('stale', 'the run has ended, or was given to another machine');

type Located = Pick<Target, 'name' | 'url' | 'endpoint' | 'settings'>;

/** Runs exclude each other by target, so two targets at one location could prune at once. */
function locationRefusal(
  state: ClusterState,
  { name, url, endpoint, settings: { node } }: Located,
): Refusal | undefined {
  const isOtherDisk = (other: Located): boolean =>
    url.startsWith('/') && node !== undefined && (other.settings.node ?? node) !== node;
  const isTaken = [...targets.all(state).values()].some(
    (other) => other.name !== name && other.url === url && other.endpoint === endpoint && !isOtherDisk(other),
  );
  return isTaken ? refused('already_exists', `another target has the location ${url}`) : undefined;
}

export function additionRefusal(state: ClusterState, added: Located): Refusal | undefined {
  if (targets.get(state, added.name)) return refused('already_exists', 'it exists; update or remove it');
  if (targets.all(state).size >= OFFSITE_LIMITS.targets)
    return refused('limit', `the limit of ${OFFSITE_LIMITS.targets} targets is reached`);
  return locationRefusal(state, added);
}

export const NO_HISTORY = { runs: [], results: [], backup: { failures: 0 }, verify: { failures: 0 } };

export const addTarget = defineCommand({
  name: 'offsite.add',
  schema: Type.Pick(Target, ['name', 'url', 'endpoint', 'sealed', 'settings'], CLOSED),
  apply: (change, added) => {
    const refusal = additionRefusal(change.state, added);
    if (refusal !== undefined) return refusal;
    targets.put(change, added.name, { ...added, ...NO_HISTORY, addedAt: change.at });
    for (const [former, { url }] of [...formerTargets.all(change.state)])
      if (former === added.name || url === added.url) formerTargets.delete(change, former);
    addEvent(change, 'offsite.added', added.name, `off-site target ${added.name} added: ${added.url}`);
    return OK;
  },
});

export const updateTarget = defineCommand({
  name: 'offsite.update',
  schema: Closed({ name, addedAt: Whole(), sealed: Sealed, settings: TargetSettings }),
  apply: (change, { name, addedAt, sealed, settings }) => {
    const target = targets.get(change.state, name);
    if (target?.addedAt !== addedAt) return NO_TARGET;
    const refusal = locationRefusal(change.state, { ...target, settings });
    if (refusal !== undefined) return refusal;
    // The change may be the cure, so a failed backup is retried at once.
    const { lastAt: _lastAt, ...due } = target.backup;
    const verify = settings.verifyEveryMs === undefined ? { failures: 0 } : target.verify;
    const updated = { ...target, sealed, settings, verify, backup: due.failures > 0 ? due : target.backup };
    // The current run starts again with the new settings.
    targets.put(change, name, attemptOf(target) ? release(change, updated, {}, true) : updated);
    addEvent(change, 'offsite.updated', name, `off-site target ${name} updated`);
    return OK;
  },
});

export const ReplacedAccess = Type.Array(Closed({ name, sealed: Sealed }), { maxItems: OFFSITE_LIMITS.targets });

/** Changes with the set of targets, their credentials and their keys. */
export const accessDigest = (state: ClusterState): string =>
  digestOf([...targets.all(state).keys()].sort().map((name) => targets.get(state, name)?.sealed));

/** For a new recovery key. A run that has the old key must not commit, and a backup is due at once. */
export function replaceAccess(change: Change, replaced: Static<typeof ReplacedAccess>): void {
  for (const { name, sealed } of replaced) {
    const target = targets.get(change.state, name);
    if (target === undefined) continue;
    const { lastAt: _lastAt, ...backup } = target.backup;
    const updated = { ...target, sealed, backup };
    targets.put(change, name, attemptOf(target) ? release(change, updated, {}, true) : updated);
  }
}

export const removeTarget = defineCommand({
  name: 'offsite.remove',
  schema: Closed({ name }),
  apply: (change, { name }) => {
    if (formerTargets.get(change.state, name)) formerTargets.delete(change, name);
    const target = targets.get(change.state, name);
    if (target === undefined) return OK;
    unpin(change, target);
    targets.delete(change, name);
    addEvent(change, 'offsite.removed', name, `off-site target ${name} removed; its snapshots stay at ${target.url}`);
    return OK;
  },
});

/** The run's id is the index of this command. */
export const requestRun = defineCommand({
  name: 'offsite.request',
  schema: Closed({ name, request: RunRequest }),
  apply: (change, { name, request }) => {
    const target = targets.get(change.state, name);
    if (target === undefined) return NO_TARGET;
    if (target.runs.length >= OFFSITE_LIMITS.runs)
      return refused('limit', `${OFFSITE_LIMITS.runs} runs are queued already; wait for them`);
    const run = { ...request, id: change.index, interruptions: 0 };
    targets.put(change, name, { ...target, runs: [...target.runs, run] });
    return OK;
  },
});

export const assignRun = defineCommand({
  name: 'offsite.assign',
  leaderOnly: true,
  schema: Closed({ name, id: Whole(), node: NodeIdSchema }),
  apply: (change, { name, id, node }) => {
    const found = targets.get(change.state, name);
    const [run, ...waiting] = found?.runs ?? [];
    if (found === undefined || run?.id !== id || run.attempt) return SUPERSEDED;
    const { lostPruner: _lostPruner, ...target } = found;
    const attempt = { node, epoch: change.index, startedAt: change.at };
    targets.put(change, name, { ...target, runs: [{ ...run, attempt }, ...waiting] });
    return OK;
  },
});

/** Fails a run that no machine is left to try. */
export const abandonRun = defineCommand({
  name: 'offsite.abandon',
  leaderOnly: true,
  schema: Closed({ name, id: Whole(), error: Failure }),
  apply: (change, { name, id, error }) => {
    const target = targets.get(change.state, name);
    if (target?.runs[0]?.id !== id || attemptOf(target)) return SUPERSEDED;
    targets.put(change, name, finish(change, target, { error }));
    return OK;
  },
});

export const reportStale = defineCommand({
  name: 'offsite.stale',
  leaderOnly: true,
  schema: Closed({ name }),
  apply: (change, { name }) => {
    const target = targets.get(change.state, name);
    if (target === undefined || target.isReportedStale) return OK;
    targets.put(change, name, { ...target, isReportedStale: true });
    addEvent(change, 'offsite.stale', name, `off-site target ${name} has no recent snapshot`);
    return OK;
  },
});

/** A command of the current attempt. Any other epoch is refused. */
const attemptCommand = <P extends TProperties>(
  command: string,
  properties: P,
  apply: (change: Change, target: Target, body: Static<Type.TObject<P>> & { epoch: number }) => Target,
) =>
  defineCommand({
    name: command,
    schema: Closed({ name, epoch: Whole(), ...properties }),
    apply: (change, checked) => {
      const body = checked as Static<Type.TObject<P>> & { name: string; epoch: number };
      const target = targets.get(change.state, body.name);
      if (target === undefined || attemptOf(target)?.epoch !== body.epoch) return SUPERSEDED;
      const changed = apply(change, target, body);
      if (changed !== target) targets.put(change, body.name, changed);
      return OK;
    },
  });

export const pinRoots = attemptCommand(
  'offsite.pin',
  { part: Whole(0, 9999), roots: Roots },
  (change, target, body) => {
    pins.put(change, `${body.epoch}.${body.part}`, body.roots);
    return target;
  },
);

export const recordSnapshot = attemptCommand('offsite.snapshot', { snapshot: Snapshot }, (change, found, body) => {
  const { isReportedStale, ...target } = found;
  const { snapshot } = body;
  const [problem] = snapshot.problems;
  unpin(change, target);
  // Only changes make events: a frequent schedule would push every other event out of the history.
  const isNews = isReportedStale || target.backup.failures > 0 || problem !== target.snapshot?.problems[0];
  if (snapshot.hasLostHistory) {
    const message = `snapshots have disappeared from off-site target ${target.name}, and a new one was written`;
    addEvent(change, 'offsite.damaged', target.name, `${message}; look for a lifecycle rule or another writer there`);
  } else if (isNews || target.snapshot === undefined) {
    const outcome = problem === undefined ? `${formatBytes(snapshot.sentBytes)} sent` : `incomplete: ${problem}`;
    const type = problem === undefined ? 'offsite.backed-up' : 'offsite.incomplete';
    addEvent(change, type, target.name, `snapshot written to off-site target ${target.name}, ${outcome}`);
  }
  return {
    ...mark(target, { hasCommitted: true }),
    snapshot,
    ...(problem === undefined && { completeAt: snapshot.at }),
  };
});

/** Committed before the attempt's first deletion. */
export const beginPruning = attemptCommand('offsite.prune', {}, (_change, target) => mark(target, { isPruning: true }));

const Outcome = Type.Union([
  Closed({ kind: Type.Literal('done'), findings: Findings }),
  /** `unable`: another machine may be able to. `interrupted`: it ended at an unknown step. */
  Closed({ kind: Type.Enum(['failed', 'unable', 'interrupted']), error: Failure }),
]);
export type Outcome = Static<typeof Outcome>;

export const endAttempt = attemptCommand('offsite.end', { outcome: Outcome }, (change, target, { outcome }) => {
  const run = target.runs[0] as Run & { attempt: Attempt };
  const { name } = target;
  if (outcome.kind === 'done') {
    const finished = finish(change, release(change, target, {}, false), outcome.findings, run.attempt);
    const { check } = outcome.findings;
    return check === undefined ? finished : withCheck(change, finished, check);
  }
  const { error } = outcome;
  if (outcome.kind === 'unable') {
    const { node } = run.attempt;
    const nodes = [...(run.unable?.nodes ?? []), node];
    const unable = { nodes, error: withReason(change.state, run.unable?.error, node, error) };
    return release(change, target, { unable }, true);
  }
  const interruptions = run.interruptions + 1;
  // A deletion that was refused has ended. One that timed out may not have.
  const released = release(
    change,
    target,
    { interruptions },
    outcome.kind === 'interrupted' || error.code !== 'refused',
  );
  if (outcome.kind === 'failed' || interruptions >= OFFSITE_LIMITS.interruptions)
    return finish(change, released, { error }, run.attempt);
  addEvent(
    change,
    'offsite.interrupted',
    name,
    `${run.kind} of off-site target ${name} starts again: ${error.message}`,
  );
  return released;
});

function mark(target: Target, fields: Partial<Attempt>): Target {
  const [run, ...waiting] = target.runs as [Run & { attempt: Attempt }];
  return { ...target, runs: [{ ...run, attempt: { ...run.attempt, ...fields } }, ...waiting] };
}

function withCheck(change: Change, target: Target, check: NonNullable<Target['check']>): Target {
  const { name } = target;
  const [problem] = check.problems;
  if (target.check !== undefined && problem === target.check.problems[0]) return { ...target, check };
  if (problem === undefined) {
    addEvent(change, 'offsite.verified', name, `off-site target ${name} was checked and is intact`);
    return { ...target, check };
  }
  addEvent(change, 'offsite.damaged', name, `off-site target ${name} is damaged: ${problem}`);
  // A backup sends damaged data again. If that does not help, the schedule applies.
  const { lastAt: _lastAt, ...due } = target.backup;
  const wasWhole = !target.check?.problems.length || target.check.isNewestIntact;
  return { ...target, check, backup: wasWhole && !check.isNewestIntact ? due : target.backup };
}

function unpin(change: Change, target: Target): void {
  const prefix = `${attemptOf(target)?.epoch}.`;
  for (const id of [...pins.all(change.state).keys()].sort()) if (id.startsWith(prefix)) pins.delete(change, id);
}

/** Takes the current run from its machine. */
function release(change: Change, target: Target, fields: Partial<Run>, mayBeDeleting: boolean): Target {
  const [{ attempt, ...run }, ...waiting] = target.runs as [Run & { attempt: Attempt }];
  unpin(change, target);
  return {
    ...target,
    ...(mayBeDeleting && attempt.isPruning && { lostPruner: attempt.epoch }),
    runs: [{ ...run, ...fields }, ...waiting],
  };
}

/** Replaces the current run, which has no attempt any more, by its result. */
function finish(
  change: Change,
  target: Target,
  fields: Pick<RunResult, 'error' | keyof Findings>,
  last?: Attempt,
): Target {
  const [{ id, kind }, ...runs] = target.runs as [Run];
  const { name } = target;
  const { error } = fields;
  const result = { id, kind, at: change.at, ...(last && { node: last.node }), ...fields };
  const finished = { ...target, runs, results: [result, ...target.results].slice(0, OFFSITE_LIMITS.results) };
  // Only what the controller retries can count as failing.
  const isScheduled = kind === 'backup' || (kind === 'verify' && target.settings.verifyEveryMs !== undefined);
  if (error !== undefined && (!isScheduled || target[kind].error?.message !== error.message))
    addEvent(change, 'offsite.failed', name, `${kind} of off-site target ${name} failed: ${error.message}`);
  if (!isScheduled) return finished;
  const series = error
    ? {
        lastAt: change.at,
        failures: target[kind].failures + 1,
        error,
        ...(last?.hasCommitted && { hasCommitted: true }),
      }
    : { lastAt: last?.startedAt ?? change.at, failures: 0 };
  return { ...finished, [kind]: series };
}
