import type { FeatureCore } from '../../core/peer/feature.ts';
import { hostPins, recordPin } from '../../core/state/host-pins.ts';

export const hostAccessCore: FeatureCore = {
  records: [hostPins],
  afterApply: {
    since: 8,
    run: () => {},
    // An update can add a bind to a replica without assigning it again.
    onTaskUpdate: (change, _before, after) => {
      for (const { slot, state } of after.slots)
        if (state.kind === 'assigned') recordPin(change, after.spec, slot, state.node);
      return after;
    },
  },
};
