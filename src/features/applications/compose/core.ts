import type { FeatureCore } from '#core/peer/feature.ts';
import { keepStackSecrets, removeStackSecrets } from '#features/applications/secrets/core.ts';
import { removeSeeds } from '#features/data/project-volumes/core.ts';
import { adoptions } from '#core/state/adoptions.ts';
import { stackEvents, stackEventSpecs } from '#core/state/stack-events.ts';
import { volumeHolds } from '#core/state/volume-holds.ts';
import { claimStart, createOneOff, oneOffController, oneOffHook, oneOffStarts } from './core/one-offs.ts';
import { claimOneShotStart, oneShotHook, oneShotStarts } from './core/one-shots.ts';
import { releaseHold } from './core/volume-holds.ts';
import { stacks, stagedParts } from './model.ts';
import { bindImports, trackImports } from './core/bind-imports.ts';
import { deployStack, stagePart } from './core/commands.ts';
import { type RemoveBody, removeServiceData, removeStack, trackDeletedHolders } from './core/removal.ts';
import { fileParts, importRevision, reservedFiles, revisions, stageFiles } from './core/revisions.ts';
import { followersController } from './core/followers.ts';
import { globalModeController, globalTasks, indexGlobalTasks, resizeGlobalTask } from './core/global-mode.ts';

export { checkDeployment, DeployBody, deploymentCommands, deployStack, dropStagedParts } from './core/commands.ts';
export { removeStack } from './core/removal.ts';
export {
  fileParts,
  partKeys,
  presentRevision,
  recordEvent,
  reservedFiles,
  revisions,
  revisionsOf,
} from './core/revisions.ts';
export { bindImports, importedPaths } from './core/bind-imports.ts';
export { oneShotStarts } from './core/one-shots.ts';
export { withMachines } from './core/machine-ties.ts';
export { sharedFolders, stacksUsing } from './core/shared-folders.ts';
export { holdersVersion } from './core/adoption.ts';
export { checkFeatures, draftTask, type PlanStep, planDeployment } from './core/plan.ts';

export const composeCore: FeatureCore = {
  records: [
    stacks,
    stagedParts,
    globalTasks,
    adoptions,
    revisions,
    fileParts,
    reservedFiles,
    stackEvents,
    stackEventSpecs,
  ],
  commands: [stagePart, deployStack, removeStack, removeServiceData, resizeGlobalTask, stageFiles, importRevision],
  afterApply: indexGlobalTasks,
  controllers: [globalModeController, followersController],
};

export const bindImportsCore: FeatureCore = { records: [bindImports], afterApply: trackImports };

export const deletedHoldersCore: FeatureCore = { afterApply: trackDeletedHolders };

export const oneOffCore: FeatureCore = {
  records: [oneOffStarts, volumeHolds],
  commands: [createOneOff, claimStart, releaseHold],
  afterApply: oneOffHook,
  controllers: [oneOffController],
};

export const oneShotCore: FeatureCore = {
  records: [oneShotStarts],
  commands: [claimOneShotStart],
  afterApply: oneShotHook,
};

/** Runs after the hook of rollouts, which drops the revisions that would keep a removed stack's secrets and project files in use. */
export const stackSecretsCore: FeatureCore = {
  afterApply: {
    since: 8,
    run: (change, command) => {
      keepStackSecrets(change);
      if (command.type !== 'feature' || command.name !== removeStack.name) return;
      const { name, data, trash } = command.body as RemoveBody;
      removeStackSecrets(change, name);
      if (data && trash !== undefined) removeSeeds.apply(change, { prefix: trash.seedPrefix });
    },
  },
};
