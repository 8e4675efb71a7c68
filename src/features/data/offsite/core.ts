import type { FeatureCore } from '#core/peer/feature.ts';
import type { ApplyHook } from '#core/state/types.ts';
import {
  abandonRun,
  addTarget,
  assignRun,
  beginPruning,
  endAttempt,
  pinRoots,
  recordSnapshot,
  removeTarget,
  reportStale,
  requestRun,
  updateTarget,
} from './core/commands.ts';
import { offsiteController } from './core/controller.ts';
import { formerTargets, pins, targets } from './model.ts';

export { accessDigest, ReplacedAccess, replaceAccess } from './core/commands.ts';
export { coverageOf } from './core/coverage.ts';
export { offsiteProblems, repairedDamage } from './core/problems.ts';

const exportHook: ApplyHook = {
  since: 15,
  run: () => {},
  exportedRecords: (state) =>
    [...targets.all(state)].map(([name, { url }]) => ({ key: `${formerTargets.prefix}/${name}`, value: { url } })),
};

export const offsiteCore: FeatureCore = {
  records: [targets, pins, formerTargets],
  afterApply: exportHook,
  commands: [
    addTarget,
    updateTarget,
    removeTarget,
    requestRun,
    assignRun,
    abandonRun,
    reportStale,
    pinRoots,
    recordSnapshot,
    beginPruning,
    endAttempt,
  ],
  controllers: [offsiteController],
};
