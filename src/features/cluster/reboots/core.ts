import type { FeatureCore } from '#core/peer/feature.ts';
import { CONTROLLERS } from './core/controllers.ts';
import { awaitsMachine } from './core/readiness.ts';
import { absences, COMMANDS, RECORDS, rebootOperations } from './core/records.ts';
import { POWER_VERSION } from './model.ts';

export const rebootsCore: FeatureCore = {
  records: RECORDS,
  commands: COMMANDS,
  afterApply: {
    since: POWER_VERSION,
    run: () => {},
    awaitsMachine,
    isOffAndSaved: (state, node) => {
      const absence = absences.get(state, node);
      return absence?.isSaved === true && absence.backAs === undefined;
    },
    operations: { kind: 'reboot', list: rebootOperations },
  },
  controllers: CONTROLLERS,
};
