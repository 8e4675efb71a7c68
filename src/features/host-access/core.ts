import type { FeatureCore } from '../../core/peer/feature.ts';
import { hostPins } from '../../core/state/host-pins.ts';

export const hostAccessCore: FeatureCore = { records: [hostPins] };
