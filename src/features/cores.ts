import type { FeatureCore } from '../core/peer/feature.ts';

/** Every feature's records, commands and leader controllers. Apply hooks run in this order, so append only. */
export const FEATURE_CORES: readonly FeatureCore[] = [];
