import type { StateExtension } from '../state/descriptors.ts';
import type { LeaderController } from './controllers.ts';

/** The pure part of a feature. The agent and the simulator run the same list, `src/features/cores.ts`. */
export interface FeatureCore extends StateExtension {
  readonly controllers?: readonly LeaderController[];
}
