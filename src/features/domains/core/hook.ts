import type { ClusterState } from '../../../core/state/types.ts';
import { settingsOf } from '../model.ts';

/** `applied`: a run has succeeded with all of the current challenges. `none`: no hook is set. */
export const hookOutcome = (state: ClusterState): 'none' | 'running' | 'failed' | 'applied' =>
  settingsOf(state).hook === undefined ? 'none' : 'running';
