import type { FeatureCore } from '#core/peer/feature.ts';
import { goBack } from './core/go-back.ts';

export { choosePoint, type FoundPoint } from './core/choose.ts';

export const stackHistoryCore: FeatureCore = { commands: [goBack] };
