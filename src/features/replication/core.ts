import type { FeatureCore } from '../../core/peer/feature.ts';
import { discardedVolumes, replicatedVolumes } from '../../core/state/replicated-volumes.ts';
import {
  activateVolume,
  changeMembers,
  createVolume,
  openVolume,
  retireVolume,
  withdrawCopy,
} from './core/commands.ts';

export const replicationCore: FeatureCore = {
  records: [replicatedVolumes, discardedVolumes],
  commands: [createVolume, openVolume, changeMembers, withdrawCopy, activateVolume, retireVolume],
};
