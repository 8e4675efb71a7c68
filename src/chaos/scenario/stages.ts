import { hostStage } from './host-stage.ts';
import { processStage } from './process-stage.ts';
import type { StageFactory } from './types.ts';

/** Where scenarios can run, by name. The CLI adds the simulator as `simulated`. */
export const STAGES: ReadonlyMap<string, StageFactory> = new Map<string, StageFactory>([
  ['processes', processStage],
  ['hosts', hostStage],
]);
