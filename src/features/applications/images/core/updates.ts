import { Type } from 'typebox';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { currentPins, type ImagePin } from '#model/image-pin.ts';
import { isTag, normalizeImage } from '#model/image-reference.ts';
import { Closed, Null, Str, Whole } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import {
  CheckFailure,
  CheckOutcome,
  Comparison,
  hasFailed,
  StoredSchedule,
  UPDATE_CHECKS_SINCE as since,
  type UpdateView,
} from '../model.ts';
import { imageSightings, noteSighting } from './sightings.ts';

const KEY = 'cluster';
const OVERDUE_MS = 3_600_000;
const FAILED_BEFORE = 'it has failed or was undone before; compose update --retry tries it again';
const BY_DIGEST = 'the tag has moved, perhaps only for another platform';
const UPDATE_REASONS: Record<NonNullable<UpdateView['reason']>, string> = {
  pinned: 'pinned by digest',
  local: 'built or loaded locally',
  'no-digest': 'no registry digest is known',
  'not-asked': 'no check has seen this version',
  unreachable: 'registry unreachable',
  denied: 'access denied',
  'rate-limited': 'rate-limited',
  missing: 'the tag is gone',
  'no-machine': 'no machine may ask',
};

/**
 * By normalized name, for the images of existing tasks. `found` outlives failed checks, and has had its digest since `foundIndex`.
 * No field is named `image`, which would count as a use of it.
 */
export const imageChecks = defineRecord({
  prefix: 'image-check',
  schema: Closed({
    at: Whole(),
    found: Type.Optional(Comparison),
    foundIndex: Whole(),
    failure: Type.Optional(CheckFailure),
    failuresInRow: Whole(),
  }),
});
export const schedules = defineRecord({ prefix: 'image-schedule', exportedSince: since, schema: StoredSchedule });
export const checkSchedule = (state: ClusterState) => schedules.get(state, KEY);

export const recordCheck = defineCommand({
  name: 'image.checked',
  schema: Closed({ reference: Str(600), outcome: CheckOutcome }),
  apply: (change, { reference, outcome }) => {
    const { state, at, index } = change;
    const old = imageChecks.get(state, reference) ?? { at, foundIndex: 0, failuresInRow: 0 };
    if ('digest' in outcome) {
      const foundIndex = old.found?.digest === outcome.digest ? old.foundIndex : index;
      imageChecks.put(change, reference, { at, found: outcome, foundIndex, failuresInRow: 0 });
      if (outcome.different.length > 0 || imageSightings.get(state, reference))
        noteSighting(change, reference, outcome.same);
    } else imageChecks.put(change, reference, { ...old, at, failure: outcome, failuresInRow: old.failuresInRow + 1 });
    const used = new Set([...state.tasks.values()].map(({ spec }) => normalizeImage(spec.image)));
    for (const id of [...imageChecks.all(state).keys()].sort()) if (!used.has(id)) imageChecks.delete(change, id);
    return OK;
  },
});

/** With `dueAt`, only if the schedule is still due then. */
export const setSchedule = defineCommand({
  name: 'image.schedule',
  schema: Closed({ schedule: Null(StoredSchedule), dueAt: Type.Optional(Whole()) }),
  apply: (change, { schedule, dueAt }) => {
    if (dueAt !== undefined && checkSchedule(change.state)?.nextAt !== dueAt)
      return refused('stale', 'the schedule has changed');
    if (schedule === null) schedules.delete(change, KEY);
    else schedules.put(change, KEY, schedule);
    return OK;
  },
});

export const isChecked = ({ spec, desired }: TaskRecord): boolean =>
  spec.runtime === 'docker' && desired === 'running' && !spec.oneOff && !spec.job && !isInTestStack(spec);

/** Includes those of replicas that a rolling update has yet to replace. */
export const runningPins = (task: TaskRecord): ImagePin[] =>
  [task, ...(task.rollout?.held ?? [])].flatMap(({ spec }) =>
    spec.image === task.spec.image ? currentPins(spec) : [],
  );

export const isSame = (pin: Pick<ImagePin, 'fingerprint' | 'repoDigest'>, found: Comparison | undefined): boolean =>
  found !== undefined && (pin.repoDigest?.endsWith(`@${found.digest}`) || found.same.includes(pin.fingerprint));

export function viewUpdate(state: ClusterState, task: TaskRecord): UpdateView {
  const { name, stack, image } = task.spec;
  const { at = null, found, failure } = imageChecks.get(state, normalizeImage(image)) ?? {};
  const about = { name, ...(stack !== undefined && { stack }), image, checkedAt: at, detail: '' };
  const unchecked = (reason: keyof typeof UPDATE_REASONS): UpdateView => ({
    ...about,
    state: 'unchecked',
    reason,
    detail: UPDATE_REASONS[reason],
    checkedAt: null,
  });
  if (!isTag(image)) return unchecked('pinned');
  const pins = runningPins(task);
  const others = pins.filter((pin) => !isSame(pin, found));
  const failed = failure && { reason: failure.reason, detail: `${UPDATE_REASONS[failure.reason]}: ${failure.detail}` };
  if (found && others.some(({ fingerprint }) => found.different.includes(fingerprint))) {
    const offered = found.same.filter((one) => !pins.some(({ fingerprint }) => fingerprint === one));
    const failedBefore = state.catalog.hooks.some((hook) => hook.hasFailed?.(state, task.spec, offered));
    const detail = failedBefore ? FAILED_BEFORE : found.byDigest ? BY_DIGEST : '';
    return { ...about, state: 'newer', digest: found.digest, detail, ...(failedBefore && { failedBefore }), ...failed };
  }
  if (pins.length === 0) return unchecked('no-digest');
  if (others.some(({ repoDigest }) => !repoDigest)) return unchecked(image.includes('/') ? 'no-digest' : 'local');
  if (failed) return { ...about, state: 'unchecked', ...failed };
  return others.length > 0 ? unchecked('not-asked') : { ...about, state: 'current' };
}

export const viewUpdates = (state: ClusterState): UpdateView[] =>
  [...state.tasks.values()]
    .filter(isChecked)
    .map((task) => viewUpdate(state, task))
    .sort((a, b) => (a.name < b.name ? -1 : 1));

/** Also those found after `sinceIndex` that no task lacks any more, so that a rollback does not make one news again. */
export function newerImages(state: ClusterState, sinceIndex: number) {
  const newer = imageChecks.all(state).size === 0 ? [] : viewUpdates(state).filter((one) => one.state === 'newer');
  return [...imageChecks.all(state)].flatMap(([image, { found, foundIndex }]) => {
    const tasks = newer.filter((one) => normalizeImage(one.image) === image).map(({ name }) => name);
    const isNews = found?.different.length && (tasks.length > 0 || foundIndex > sinceIndex);
    return isNews ? { image, digest: found.digest, tasks } : [];
  });
}

export function scheduleProblem(state: ClusterState, wall: number): string | undefined {
  const schedule = checkSchedule(state);
  if (schedule === undefined) return undefined;
  if (wall > (schedule.nextAt ?? wall) + OVERDUE_MS) return 'the scheduled check for newer images is overdue';
  const failing = viewUpdates(state).filter(
    (one) => hasFailed(one) && (imageChecks.get(state, normalizeImage(one.image))?.failuresInRow ?? 0) > 1,
  );
  const names = failing.map(({ name }) => name);
  return failing[0] && `the check for newer images keeps failing for ${shortList(names, 1)}: ${failing[0].detail}`;
}
