import type { FeatureCore } from '#core/peer/feature.ts';
import { renamedStacks } from '#core/state/renamed-stacks.ts';
import { renameHook, renameStack, stageRename } from './core/commands.ts';
import { renameParts } from './model.ts';

export const stackRenameCore: FeatureCore = {
  records: [renamedStacks, renameParts],
  commands: [stageRename, renameStack],
  afterApply: renameHook,
};
