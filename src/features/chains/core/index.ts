import type { FeatureCore } from '../../../core/peer/feature.ts';
import {
  applyChainCommand,
  deleteSessionCommand,
  initSessionCommand,
  recordLinks,
  recordMeasurements,
  removeChainCommand,
  startSessionCommand,
  stopSessionCommand,
} from './commands.ts';
import { sessionController } from './controller.ts';
import { chainPorts } from './ports.ts';
import { chains, links, sessions } from './records.ts';
import { advanceSession, removeOrphans } from './stages.ts';

export const chainsCore: FeatureCore = {
  records: [chains, sessions, links],
  commands: [
    applyChainCommand,
    removeChainCommand,
    initSessionCommand,
    startSessionCommand,
    stopSessionCommand,
    deleteSessionCommand,
    recordMeasurements,
    recordLinks,
    advanceSession,
    removeOrphans,
  ],
  afterApply: chainPorts,
  controllers: [sessionController],
};
