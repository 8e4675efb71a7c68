import type { FeatureCore } from '#core/peer/feature.ts';
import { removeStackSecrets } from '#features/applications/secrets/core.ts';
import { adoptions } from '#core/state/adoptions.ts';
import { volumeHolds } from '#core/state/volume-holds.ts';
import { claimStart, createOneOff, oneOffController, oneOffHook, oneOffStarts } from './core/one-offs.ts';
import { releaseHold } from './core/volume-holds.ts';
import { stacks, stagedParts } from './model.ts';
import { bindImports, trackImports } from './core/bind-imports.ts';
import { deployStack, removeStack, stagePart } from './core/commands.ts';
import { fileParts, importRevision, reservedFiles, revisions, stageFiles } from './core/revisions.ts';
import { followersController } from './core/followers.ts';
import { globalModeController, globalTasks, indexGlobalTasks, resizeGlobalTask } from './core/global-mode.ts';

export { checkDeployment, DeployBody, deployStack, dropStagedParts, removeStack } from './core/commands.ts';
export { presentRevision, reservedFiles, revisionsOf } from './core/revisions.ts';
export { holdersVersion } from './core/adoption.ts';
export { draftTask, type PlanStep, planDeployment } from './core/plan.ts';

export const composeCore: FeatureCore = {
  records: [stacks, stagedParts, globalTasks, adoptions, revisions, fileParts, reservedFiles],
  commands: [stagePart, deployStack, removeStack, resizeGlobalTask, stageFiles, importRevision],
  afterApply: indexGlobalTasks,
  controllers: [globalModeController, followersController],
};

export const bindImportsCore: FeatureCore = { records: [bindImports], afterApply: trackImports };

export const oneOffCore: FeatureCore = {
  records: [oneOffStarts, volumeHolds],
  commands: [createOneOff, claimStart, releaseHold],
  afterApply: oneOffHook,
  controllers: [oneOffController],
};

/** Runs after the hook of rollouts, which drops the revisions that would keep a removed stack's secrets in use. */
export const stackSecretsCore: FeatureCore = {
  afterApply: {
    since: 8,
    run: (change, command) => {
      if (command.type === 'feature' && command.name === removeStack.name)
        removeStackSecrets(change, (command.body as { readonly name: string }).name);
    },
  },
};
