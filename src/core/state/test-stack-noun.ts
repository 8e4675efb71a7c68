import { logHasReached } from '#model/cluster-version.ts';
import type { ClusterState } from './types.ts';

/** What the texts that apply stores call a test stack. A replay of older entries must store the word of their time. */
export const testStackNoun = (state: ClusterState): string => (logHasReached(state, 15) ? 'test stack' : 'copy');
