import type { FeatureCore } from '../../../core/peer/feature.ts';

export const chainsCore: FeatureCore = {};
