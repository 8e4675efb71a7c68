import type { FeatureCore } from '#core/peer/feature.ts';
import { cancelCheck, finishCheck, fireCheck, keepFailureLog, requestCheck, scheduleChecks } from './core/checks.ts';
import { beginCopy, copyHook, endCopy } from './core/commands.ts';
import { yieldController } from './core/yield.ts';
import { CONTROLLERS } from './core/controller.ts';
import { checkSchedules, failureLogs, pendingChecks, stackChecks, stackCopies } from './model.ts';

export const stackCopiesCore: FeatureCore = {
  records: [stackCopies, checkSchedules, pendingChecks, stackChecks, failureLogs],
  commands: [beginCopy, endCopy, requestCheck, cancelCheck, finishCheck, keepFailureLog, scheduleChecks, fireCheck],
  afterApply: copyHook,
  controllers: [...CONTROLLERS, yieldController],
};
