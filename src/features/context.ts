import type { PeerDriver } from '#driver/peer-driver.ts';
import type { Grantee } from '#model/host-access.ts';
import type { PeerSettings } from '#model/config-schema.ts';
import type { ClusterId } from '#model/ids.ts';
import type { SupervisorLink } from '#ports/boot.ts';
import type { Clock, RandomSource } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { Transport } from '#ports/transport.ts';
import type { NoticeBus } from '#services/api/context.ts';
import type { FastConnections } from '#services/fast/fast-connections.ts';

/** Both end this agent shortly after they settle. */
export interface Membership {
  /** The next agent joins with this token, provided that the peer is still alone and empty. */
  join(token: string): Promise<void>;
  /** Hands over this peer's vote, calls `requestRemoval`, and cleans up the machine. */
  leave(requestRemoval: () => Promise<void>): Promise<void>;
}

/** For a feature that takes the machine down. */
export interface Departure {
  /**
   * Moves, stops and backs up the tasks as in any shutdown, for at most `limitMs`. The agent's stop then waits for nothing.
   * `isAlone`: no other machine is going down with it.
   */
  stopTasks(limitMs: number, isAlone: boolean): Promise<void>;
  /** The machine stays up after all: this agent ends, and the next one takes tasks again. */
  withdraw(): void;
}

/** This machine's allow-list. It follows the configuration file and the grants in the records while the peer runs. */
export interface AllowList {
  readonly file: string | undefined;
  /** What it allows the containers of `grantee`. Without one, what it allows the peer itself, as for an off-site target. */
  entries(grantee?: Grantee): readonly string[];
  /** The settings `allow` and `allowFromCluster`. */
  configured(): readonly string[];
  acceptsGrants(): boolean;
  /** Why the file's latest version is not in force. */
  problem(): string | undefined;
  /** For changes of the file. */
  onChange(listener: () => void): void;
}

/** What the agent gives to a feature's service. */
export interface FeatureContext {
  /** As at the start. */
  readonly settings: PeerSettings;
  readonly allowList: AllowList;
  readonly name: string;
  readonly membership: Membership;
  readonly departure: Departure;
  readonly dataDir: string;
  readonly clusterId: ClusterId;
  /** Newest first. */
  readonly dataKeys: readonly Uint8Array[];
  readonly driver: PeerDriver;
  /** Not connected to anybody before the service's `start`. */
  readonly transport: Transport;
  readonly fast: FastConnections;
  readonly supervisor: SupervisorLink;
  readonly runtime: (kind: 'docker' | 'process') => Runtime | undefined;
  readonly notices: NoticeBus;
  readonly clock: Clock;
  readonly random: RandomSource;
  readonly log: Log;
  /** Publishes this machine's facts again. */
  readonly onHostChanged: () => void;
}
