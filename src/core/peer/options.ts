import type { Incarnation, MonoMs, NodeId } from '../../model/ids.ts';
import type { Submission } from '../../model/records.ts';
import type { ConsensusRestore } from '../consensus/types.ts';
import type { LeaseKey } from '../lease/types.ts';
import type { ReadCommand, StatePut } from '../state/types.ts';
import type { FeatureCore } from './feature.ts';
import type { KnownPeer } from './topology.ts';
import type { PeerConfig } from './types.ts';

export interface PeerOptions {
  readonly features?: readonly FeatureCore[];
  readonly self: NodeId;
  readonly config: PeerConfig;
  readonly seed: string;
  readonly incarnation: Incarnation;
  readonly consensus: ConsensusRestore;
  readonly state: readonly StatePut[];
  readonly pending: readonly Submission[];
  /** Peers named at admission or remembered from the last run. */
  readonly seeds: readonly KnownPeer[];
  /** Members that a valid join token names. They may have joined, or moved, while this peer was off. */
  readonly introduced?: readonly KnownPeer[];
  /** Deadlines of exclusive replicas that boot kept over a restart of the agent. */
  readonly adoptedLeases: readonly { readonly key: LeaseKey; readonly deadline: MonoMs }[];
  /** The epoch this peer was recovered into, or told to join; undefined: whatever its records say. */
  readonly epoch?: string;
  /** Bully rank: configured priority, then capability; ties by PeerId. */
  readonly rank: number;
  /** Given where many peers of one process apply the same entries: each is to be decoded once. */
  readonly read?: ReadCommand;
}
