import type { FeatureCore } from '#core/peer/feature.ts';
import { discardedVolumes, replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { REPLICATION_VERSION } from '#model/task-replication.ts';
import { beginEdits, markSavedAtRest, openAtRest } from './core/at-rest.ts';
import {
  activateVolume,
  changeMembers,
  checkVolumeAccess,
  createVolume,
  deactivateVolume,
  markSaved,
  noteRestart,
  openVolume,
  reportDamage,
  retireVolume,
  withdrawCopy,
} from './core/commands.ts';
import { protectImageVolumes } from './core/image-volumes.ts';

export { restingVolume, whyNoEdits } from './core/at-rest.ts';

export const replicationCore: FeatureCore = {
  records: [replicatedVolumes, discardedVolumes],
  commands: [
    createVolume,
    openVolume,
    changeMembers,
    withdrawCopy,
    activateVolume,
    deactivateVolume,
    markSaved,
    retireVolume,
    reportDamage,
    noteRestart,
    protectImageVolumes,
    openAtRest,
    beginEdits,
    markSavedAtRest,
  ],
  afterApply: { since: REPLICATION_VERSION, run: () => {}, checkTask: checkVolumeAccess },
};
