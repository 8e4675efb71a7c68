import { type Static, Type } from 'typebox';
import { digestOf } from '#core/state/stable.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import type { ApplyResult } from '#model/commands.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { TrialResult } from '#model/test-stacks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { STACK_LIMITS } from '#features/applications/compose/model.ts';
import { activeUpdates, editedSpecs, type Update } from '../model.ts';
import { namesWith, specsIn } from './edits.ts';
import { withoutLentPolicy } from './lent-policies.ts';
import { fingerprintsOf, servicesOf } from './plan.ts';
import { describeTrial } from './text.ts';
import { markFailed, save } from './transitions.ts';

// The trial of an update on a test stack, in the state `preparing`. README.md has the rules.

/** The new versions that the master has chosen. */
export interface Versions {
  /** The specs of the changed containers, with their pins. */
  readonly specs: readonly TaskSpec[];
  /** The `stackVersion` that they were chosen for. */
  readonly basis: string;
}

export const TriedStep = Closed({
  action: Type.Literal('tried'),
  trial: TrialResult,
  /** The `versionsDigest` of what was tried. */
  digest: Str(32),
  /** One fingerprint of each image that a failure counts against. */
  suspects: Type.Array(Str(32), { maxItems: STACK_LIMITS.services }),
});

export const versionsDigest = ({ specs, basis }: Versions): string =>
  digestOf([basis, specs.map((spec) => `${spec.name} ${fingerprintsOf(spec).sort()}`).sort()]);

/** A new stack has no data to try, and no clients to disturb. */
export const needsTrial = (state: ClusterState, stack: string, { request }: Update): boolean =>
  request.try === true && servicesOf(state, stack).length > 0;

export function isTrialDue(state: ClusterState, stack: string, versions: Versions): boolean {
  const update = activeUpdates.get(state, stack);
  return update !== undefined && needsTrial(state, stack, update) && update.passed !== versionsDigest(versions);
}

/** The specs of all services as the update would leave them. */
export function specsAfter(state: ClusterState, stack: string, update: Update, { specs }: Versions): TaskSpec[] {
  const removed = namesWith(update.edit, 'remove');
  const present = servicesOf(state, stack).flatMap(({ spec }) => (removed.includes(spec.name) ? [] : spec));
  const byName = new Map([...present, ...specsIn(editedSpecs, state, stack), ...specs].map((one) => [one.name, one]));
  const { lent } = activeUpdates.get(state, stack) ?? update;
  return [...byName.values()].map((spec) => withoutLentPolicy(spec, lent));
}

/** Any outcome but `passed` ends the update, which has not touched the stack. */
export function recordTrial(
  change: Change,
  stack: string,
  { passed: _, ...before }: Update,
  { trial, digest, suspects }: Static<typeof TriedStep>,
): ApplyResult {
  const update = { ...before, trial, reason: describeTrial(change.state, stack, trial) };
  if (trial.outcome === 'passed') return save(change, stack, { ...update, passed: digest }, false);
  if (trial.outcome === 'failed')
    markFailed(
      change,
      stack,
      suspects.map((one) => ({ fingerprints: [one] })),
    );
  const isPostponed = trial.outcome === 'not-tried' && update.edit?.commit !== undefined;
  return save(change, stack, {
    ...update,
    state: 'skipped',
    ...(isPostponed && { isPostponed, ...(trial.isTransient && { isAfterError: true }) }),
  });
}

/** Ends a commit's update if it has yet to pass its trial. Until then it cannot have stopped the stack. */
export function abandonTrial(change: Change, stack: string, reason: string): void {
  const update = activeUpdates.get(change.state, stack);
  if (update?.state !== 'preparing' || update.edit?.commit === undefined) return;
  if (needsTrial(change.state, stack, update) && update.passed === undefined)
    save(change, stack, { ...update, state: 'skipped', isPostponed: true, reason });
}
