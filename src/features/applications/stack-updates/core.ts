import type { FeatureCore } from '#core/peer/feature.ts';
import { closedStacks } from '#core/state/closed-stacks.ts';
import {
  advanceUpdate,
  beginEdit,
  beginUpdate,
  fireSchedule,
  updateHook,
  rollBackUpdate,
  scheduleUpdates,
} from './core/commands.ts';
import { CONTROLLERS } from './core/controller.ts';
import { activeUpdates, earlierSpecs, editedSpecs, stackUpdates, updateSchedules } from './model.ts';
import { updateOperations } from './core/operations.ts';

export { beginEdit } from './core/commands.ts';
export { isHealthy, problemOf, reportOf } from './core/health.ts';
export { pauseWarnings } from './core/pause-warnings.ts';
export { isStopped, pausedUpdate, servicesOf, stackVersion } from './core/plan.ts';
export { dataElsewhere } from './core/reach.ts';
export { markFailed, withHold } from './core/transitions.ts';
export { abandonTrial } from './core/trials.ts';
export { adviseAfter, describeCommit, describeUpdate } from './core/text.ts';

export const stackUpdatesCore: FeatureCore = {
  records: [activeUpdates, stackUpdates, updateSchedules, closedStacks, editedSpecs, earlierSpecs],
  commands: [beginUpdate, beginEdit, advanceUpdate, rollBackUpdate, scheduleUpdates, fireSchedule],
  afterApply: { ...updateHook, operations: { kind: 'update', list: updateOperations } },
  controllers: CONTROLLERS,
};
