import type { FeatureCore } from '#core/peer/feature.ts';
import { cancelCheck, finishCheck, fireCheck, keepFailureLog, requestCheck, scheduleChecks } from './core/checks.ts';
import { beginTestStack, testStackHook, endTestStack } from './core/commands.ts';
import { yieldController } from './core/yield.ts';
import { CONTROLLERS } from './core/controller.ts';
import { checkSchedules, failureLogs, pendingChecks, stackChecks, testStacks } from './model.ts';

export const testStacksCore: FeatureCore = {
  records: [testStacks, checkSchedules, pendingChecks, stackChecks, failureLogs],
  commands: [
    beginTestStack,
    endTestStack,
    requestCheck,
    cancelCheck,
    finishCheck,
    keepFailureLog,
    scheduleChecks,
    fireCheck,
  ],
  afterApply: testStackHook,
  controllers: [...CONTROLLERS, yieldController],
};
