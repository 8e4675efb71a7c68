import { clusterVersion, PREVIOUS_RELEASE, VERSION_SETTING } from '#model/cluster-version.ts';
import { decodeCommand } from '#model/command-codec.ts';
import type { ApplyResult, Command } from '#model/commands.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { NodeId, WallMs } from '#model/ids.ts';
import { whyUnsupported } from '#model/released/commands.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { ClusterState } from '../state/types.ts';
import type { LeaderController } from './controllers.ts';
import { featureCommandError } from '../state/catalog.ts';

// Keeps out of the log any command that some member's release could not apply. The cluster version is the highest
// records version that every member supports. README.md, "Cluster version", has the safety argument.

/** Why an encoded command may not be proposed; undefined if it may. Every proposal passes through here. */
export function checkProposal(state: ClusterState, bytes: Uint8Array): Extract<ApplyResult, { ok: false }> | undefined {
  const decoded = decodeCommand(bytes);
  if (!decoded.ok) return { ok: false, code: 'refused', reason: `invalid command: ${decoded.error}` };
  const { command } = decoded;
  const error = command.type === 'feature' ? featureCommandError(state.catalog, command) : undefined;
  if (error !== undefined) return { ok: false, code: 'refused', reason: `invalid command: ${error}` };
  // A peer that has just joined does not know the version yet; the master checks again.
  if (state.cluster === undefined) return undefined;
  const reason = whyUnsupported(state, command);
  return reason === undefined ? undefined : { ok: false, code: 'refused', reason };
}

/** Members that block a higher version: older, offline (they may return with any release), or in an upgrade trial. */
export function upgradeBlockers(
  state: ClusterState,
  facts: ReadonlyMap<NodeId, NodeFacts>,
  isOnline: (id: NodeId) => boolean,
): NodeId[] {
  if (clusterVersion(state) >= RECORDS_VERSION) return [];
  return [...state.peers.keys()].filter(
    (id) =>
      !isOnline(id) ||
      state.catalog.hooks.some((hook) => hook.holdsVersion?.(state, id)) ||
      (facts.get(id)?.wireVersion ?? 0) < RECORDS_VERSION,
  );
}

const raiseTo = (version: number, by: NodeId, at: WallMs): Command => ({
  type: 'setting.set',
  by,
  at,
  key: VERSION_SETTING,
  value: `${version}`,
});

const isBelowPrevious = (state: ClusterState): boolean =>
  state.cluster !== undefined && clusterVersion(state) < PREVIOUS_RELEASE.records;

/** The entry that must come before any other from this release, in a cluster that has skipped the previous one. */
export const firstRaise = (state: ClusterState, by: NodeId, at: WallMs): Command | undefined =>
  isBelowPrevious(state) ? raiseTo(PREVIOUS_RELEASE.records, by, at) : undefined;

/** Raises the cluster version to the previous release's at once, and to this release's once every member supports it. */
export const versionController: LeaderController = {
  name: 'cluster-version',
  isActive: (state) => state.cluster !== undefined && clusterVersion(state) < RECORDS_VERSION,
  create: () => (ctx) => {
    const first = firstRaise(ctx.state, ctx.self, ctx.wall);
    if (first !== undefined) return { commands: [first] };
    if (upgradeBlockers(ctx.state, ctx.facts, ctx.isAlive).length > 0) return {};
    return { commands: [raiseTo(RECORDS_VERSION, ctx.self, ctx.wall)] };
  },
};
