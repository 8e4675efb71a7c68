import type { Command } from '#model/commands.ts';
import type { MonoMs, NodeId, TaskId, Term } from '#model/ids.ts';
import { createLeaseGranter, type GranterEffect } from '../lease/granter.ts';
import { shortLeaseMsOf, slotText } from '../lease/keys.ts';
import { createRestartEnds, type RestartEnds } from '../lease/restart-ends.ts';
import { termsOf } from '../lease/terms.ts';
import type { RenewAckMessage, RenewMessage, SlotKey } from '../lease/types.ts';
import { createMaster } from '../master/master.ts';
import type { MasterContext, MasterMark, Waiting } from '../master/types.ts';
import type { MemberChange } from '../membership/types.ts';
import { place } from '../scheduling/scheduling.ts';
import type { ClusterState } from '../state/types.ts';
import type { PeerConfig } from './types.ts';

// The master's role: scheduling decisions (core/master) and lease grants (core/lease). Active only on the Raft leader.
// While an assignment of a slot (one instance of a task) is proposed but unapplied, its lease is not renewed.

export type LeaderRoleEffect =
  | { readonly type: 'read-index'; readonly id: number; readonly patient: boolean }
  | { readonly type: 'lease-message'; readonly to: NodeId; readonly message: RenewAckMessage }
  | { readonly type: 'propose'; readonly commands: readonly Command[] }
  | { readonly type: 'change-voters'; readonly voters: readonly NodeId[]; readonly pairing?: string }
  | { readonly type: 'transfer'; readonly to: NodeId };

export type LeaderRoleContext = Omit<MasterContext, 'granter' | 'evidenceOf'>;

export interface LeaderRole {
  readonly restartEnds: RestartEnds;
  mark(what: MasterMark): void;
  evaluate(ctx: LeaderRoleContext, now: MonoMs): LeaderRoleEffect[];
  memberChanged(change: MemberChange): void;
  onRenew(from: NodeId, message: RenewMessage, now: MonoMs): LeaderRoleEffect[];
  onReadReady(id: number, ok: boolean, now: MonoMs, state: ClusterState): LeaderRoleEffect[];
  /** Call when commands are proposed, and `settled` when each is applied or lost. */
  proposed(commands: readonly Command[]): void;
  settled(command: Command): void;
  /** A command proposed by this peer was applied with this result. */
  outcome(command: Command, ok: boolean): void;
  proposalDone(ok: boolean): void;
  /** Readable reasons why membership does not consider a machine alive. */
  evidenceOf(node: NodeId): readonly string[];
  nextWake(): MonoMs | undefined;
  waiting(): ReadonlyMap<TaskId, Waiting>;
  /** The number of decisions that are proposed but not yet applied. */
  inFlight(): number;
}

/** `ledTerm`: the term in which this peer is leader now, or null. `heldHereUntil`: see lease/unlimited.ts. */
export function createLeaderRole(
  self: NodeId,
  config: PeerConfig,
  ledTerm: () => Term | null,
  heldHereUntil: (slot: SlotKey) => MonoMs | undefined,
): LeaderRole {
  /** Unapplied assignments by slot. Only this term's: an established leader has applied all earlier ones. */
  const assigning = new Map<string, number>();
  const evidence = new Map<NodeId, readonly string[]>();
  let leading = false;
  let records: ClusterState | undefined;
  const released = new Set<TaskId>();
  const evidenceOf = (node: NodeId): readonly string[] => evidence.get(node) ?? [];

  const restartEnds = createRestartEnds(config.lease);
  const granter = createLeaseGranter(config.lease, {
    leading: () => ledTerm(),
    pendingAssign: (slot) => assigning.has(slotText(slot)),
    heldHereUntil,
    extensions: restartEnds,
    shortLeaseMs: (key) => records && shortLeaseMsOf(records, key),
    onReleased: (key) => void released.add(key.taskId),
  });
  const master = createMaster({ agentDownMs: config.membership.agentDownMs }, self, { place });

  const fromGranter = (effects: readonly GranterEffect[]): LeaderRoleEffect[] =>
    effects.map((e) => (e.type === 'read-index' ? e : { type: 'lease-message', to: e.to, message: e.message }));

  return {
    restartEnds,
    mark: (what) => master.mark(what),
    evaluate: (ctx, now) => {
      master.follow(ctx.state.cluster, now);
      if (restartEnds.follow(ctx.state, now)) master.mark({ all: true });
      const leads = ctx.consensus.role === 'leader';
      if (!leads && !leading) return [];
      leading = leads;
      records = ctx.state;
      granter.agree(termsOf(ctx.state.cluster));
      if (!leads) assigning.clear();
      if (released.size > 0) {
        master.mark({ tasks: [...released] });
        released.clear();
      }
      return master.evaluate({ ...ctx, granter, evidenceOf }, now);
    },
    memberChanged: (change) => {
      if (change.to === 'alive') evidence.delete(change.id);
      else evidence.set(change.id, change.evidence);
      master.mark({ nodes: [change.id] });
    },
    onRenew: (from, message, now) => fromGranter(granter.onRenew(from, message, now)),
    onReadReady: (id, ok, now, state) => fromGranter(granter.onReadReady(id, ok, now, state)),
    proposed: (commands) => {
      for (const command of commands)
        if (command.type === 'slot.assign')
          assigning.set(slotText(command), (assigning.get(slotText(command)) ?? 0) + 1);
    },
    settled: (command) => {
      if (command.type !== 'slot.assign') return;
      const count = assigning.get(slotText(command)) ?? 0;
      if (count > 1) assigning.set(slotText(command), count - 1);
      else assigning.delete(slotText(command));
    },
    outcome: (command, ok) => {
      if (!ok && (command.type === 'slot.assign' || command.type === 'slot.close' || command.type === 'slot.drop'))
        master.mark({ refused: [{ taskId: command.taskId, slot: command.slot }] });
    },
    evidenceOf,
    proposalDone: (ok) => master.proposalDone(ok),
    nextWake: () => master.nextWake(),
    waiting: () => master.waiting(),
    inFlight: () => master.inFlight(),
  };
}
