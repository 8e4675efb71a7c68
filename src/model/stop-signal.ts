import type { TaskSpec } from './task-spec.ts';

export const DEFAULT_STOP_SIGNAL = 'SIGTERM';

export const usesImageStopSignal = (spec: TaskSpec): boolean =>
  spec.runtime === 'docker' && spec.stopSignal === DEFAULT_STOP_SIGNAL && spec.stopSignalExplicit !== true;

/** For records version 7, which accepts `stopSignal: SIGTERM` but cannot tell it from the default. */
export const withoutExplicitSignal = ({ stopSignalExplicit, ...spec }: TaskSpec): TaskSpec => spec;
