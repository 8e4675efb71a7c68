import type { ApplyResult } from '#model/commands.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { currentPins, describeVersions, type ImagePin, LATE_DIGESTS_SINCE, MAX_PLATFORMS } from '#model/image-pin.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { addEvent, putTask } from './change.ts';
import type { Change, CommandOf } from './types.ts';
import { OK, refused } from './results.ts';

/** `pin`, with the registry digest that one of `offered` has for the same image. */
function withDigest(pin: ImagePin, offered: readonly ImagePin[]): ImagePin {
  const repoDigest = offered.find(({ fingerprint }) => fingerprint === pin.fingerprint)?.repoDigest;
  return pin.repoDigest === undefined && repoDigest !== undefined ? { ...pin, repoDigest } : pin;
}

/**
 * Applies `task.pin`, which fixes a task's image version per platform. The first pin wins, and a later one can only supply its
 * registry digest. No replica restarts.
 */
export function taskPin(change: Change, { taskId, specVersion, pins }: CommandOf<'task.pin'>): ApplyResult {
  const before = change.state.tasks.get(taskId);
  if (before === undefined) return refused('not_found', `no task ${taskId}`);
  const { spec } = before;
  if (before.specVersion !== specVersion) return refused('stale', `task ${spec.name} was changed meanwhile`);
  const added = pins.filter(({ platform }) => !currentPins(spec).some((pin) => pin.platform === platform));
  const old = spec.imagePins ?? [];
  const kept = logHasReached(change.state, LATE_DIGESTS_SINCE) ? old.map((pin) => withDigest(pin, pins)) : old;
  if (added.length === 0 && kept.every((pin) => old.includes(pin))) return OK;
  const imagePins = [...new Map([...kept, ...added].map((pin) => [pin.platform, pin])).values()];
  if (imagePins.length > MAX_PLATFORMS) return refused('limit', `a task pins at most ${MAX_PLATFORMS} platforms`);
  putTask(change, before, { ...before, spec: { ...spec, imagePins } });
  if (added.length > 0)
    addEvent(change, 'task.pinned', spec.name, `task ${spec.name}: image pinned to ${describeVersions(added)}`);
  return OK;
}

/** An update that names the same image and brings no pins keeps those that the task has. */
export const inheritPins = ({ image, imagePins }: TaskSpec, next: TaskSpec): TaskSpec =>
  imagePins !== undefined && next.imagePins === undefined && next.image === image ? { ...next, imagePins } : next;
