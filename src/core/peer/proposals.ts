import { encodeCommand } from '#model/command-codec.ts';
import type { ApplyResult, Command } from '#model/commands.ts';
import { type LogIndex, logIndex, type NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { ControlMessage } from '#model/message-schemas.ts';
import type { ConsensusEffect } from '../consensus/types.ts';
import { control, type PeerContext, replyTo } from './context.ts';
import type { LeaderRole } from './leader.ts';
import { clientFailure, type Origin, type Requests } from './requests.ts';
import type { ClientProposal, ClientResult } from './types.ts';
import type { LocalReplicasEffect } from './local-replicas.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { checkProposal, firstRaise } from './version-gate.ts';
import type { Catalog } from '../state/types.ts';
import type { VoterChange } from '../master/pair.ts';

// Proposes commands to the log for local clients, other peers and the master, and returns each result to its origin. A
// follower forwards commands to the master. Every command must pass `checkProposal` before it is appended.

/** Commands that are refused when another peer forwards them. */
const MASTER_ONLY: ReadonlySet<Command['type']> = new Set([
  'slot.assign',
  'slot.drop',
  'slot.close',
  'cluster.init',
  'cluster.recover',
]);

const isMasterOnly = (catalog: Catalog, command: Command): boolean =>
  (command.type === 'feature' && catalog.commands.get(command.name)?.leaderOnly === true) ||
  MASTER_ONLY.has(command.type) ||
  (command.type === 'setting.set' && command.key === VERSION_SETTING);

/** The request id of a command whose sender awaits no reply. */
const NO_REPLY = 0;

interface Proposed {
  readonly command: Command;
  readonly origin: Origin;
}

export interface Proposals {
  propose(commands: readonly Command[], origin: Origin): void;
  changeVoters(change: VoterChange): void;
  onProposal(effect: Extract<ConsensusEffect, { type: 'proposal' }>): void;
  applied(index: LogIndex, result: ApplyResult): void;
  fromClients(asked: readonly ClientProposal[]): void;
  /** Reports that a local replica has ended for good. Reconciliation repeats it until it is committed. */
  fromLocalReplicas(ended: Extract<LocalReplicasEffect, { type: 'end' }>): void;
  /** Proposes without awaiting a reply: the caller repeats the command until it sees it applied. */
  report(command: Command): void;
  fromPeer(from: NodeId, message: Extract<ControlMessage, { type: 'propose' }>): void;
  resultFromMaster(message: Extract<ControlMessage, { type: 'propose-result' }>): void;
}

export function createProposals(
  ctx: PeerContext,
  requests: Requests,
  leaderRole: LeaderRole,
  gather: (command: Command) => boolean,
): Proposals {
  /** Unapplied assignments, by proposal id and then by log index. They block lease renewals of their slots. */
  const assigning = new Map<number, Command>();
  const assigningAt = new Map<LogIndex, Command>();
  /** Unanswered proposals per forwarding peer; limited, so that one peer cannot fill the log's queue. */
  const forwarded = new Map<NodeId, number>();
  let forwardedIn = 0;

  function settled(peer: NodeId): void {
    const left = (forwarded.get(peer) ?? 1) - 1;
    if (left > 0) forwarded.set(peer, left);
    else forwarded.delete(peer);
  }

  const reply = (requestId: number, result: ClientResult): void => {
    if (requests.done(requestId)) replyTo(ctx, requestId, result);
  };

  const refusePeer = (peer: NodeId, requestId: number, reason: string): void =>
    control(ctx, peer, { type: 'propose-result', requestId, ok: false, index: logIndex(0), result: null, reason });

  function answer(origin: Origin, index: LogIndex, result: ApplyResult, copies: number): void {
    if (origin.kind === 'peer') settled(origin.peer);
    if (origin.kind === 'master') leaderRole.proposalDone(result.ok);
    else if (origin.kind === 'peer')
      control(ctx, origin.peer, {
        type: 'propose-result',
        requestId: origin.requestId,
        ok: true,
        index,
        result,
        reason: '',
      });
    else reply(origin.requestId, { ok: true, index, result, copies });
  }

  function refuse(origin: Origin, why: 'not-leader' | 'busy' | 'superseded' | 'changing'): void {
    if (origin.kind === 'peer') settled(origin.peer);
    // Leadership is changing or has changed. Nothing was proposed, so the caller may safely retry.
    const reason = why === 'not-leader' || why === 'changing' ? 'no-master' : why;
    if (origin.kind === 'master') leaderRole.proposalDone(false);
    else if (origin.kind === 'client')
      reply(origin.requestId, clientFailure(reason, `the master did not take the change (${why})`));
    else refusePeer(origin.peer, origin.requestId, reason);
  }

  /** The encoded command, or undefined after its origin was told why it cannot be proposed. */
  function checked(command: Command, origin: Origin): Uint8Array | undefined {
    const bytes = encodeCommand(command);
    const refusal = checkProposal(ctx.state(), bytes);
    if (refusal === undefined) return bytes;
    if (origin.kind !== 'master') answer(origin, ctx.state().applied, refusal, 0);
    else
      ctx.emit({ type: 'notify', notice: { type: 'command-refused', command: command.type, reason: refusal.reason } });
    return undefined;
  }

  function append(batch: readonly Proposed[]): void {
    // It may be in the log already. Then this one is refused as stale.
    const raise = firstRaise(ctx.state(), ctx.self, ctx.wall());
    const all: readonly Proposed[] = raise ? [{ command: raise, origin: { kind: 'master' } }, ...batch] : batch;
    const proposals = all.flatMap(({ command, origin }) => {
      const bytes = checked(command, origin);
      if (bytes === undefined) return [];
      const proposalId = requests.proposed(origin);
      if (command.type === 'slot.assign') assigning.set(proposalId, command);
      leaderRole.proposed([command]);
      return [{ proposalId, bytes }];
    });
    if (proposals.length > 0) ctx.stepConsensus({ type: 'propose', proposals });
  }

  const propose = (commands: readonly Command[], origin: Origin): void =>
    append(commands.map((command) => ({ command, origin })));

  function report(command: Command): void {
    const leader = ctx.leader();
    if (leader === ctx.self) {
      if (!gather(command)) propose([command], { kind: 'master' });
    } else if (leader !== null) control(ctx, leader, { type: 'propose', requestId: NO_REPLY, command });
  }

  return {
    propose,
    report,
    changeVoters: (change) =>
      ctx.stepConsensus({ ...change, type: 'change-voters', proposalId: requests.proposed({ kind: 'master' }) }),
    onProposal: (effect) => {
      const assignment = assigning.get(effect.proposalId);
      assigning.delete(effect.proposalId);
      if (!effect.result.ok) {
        if (assignment) leaderRole.settled(assignment);
        const origin = requests.rejected(effect.proposalId);
        if (origin) refuse(origin, effect.result.reason);
        return;
      }
      const { index, copies } = effect.result;
      if (assignment && index <= ctx.state().applied) leaderRole.settled(assignment);
      else if (assignment) assigningAt.set(index, assignment);
      const known = requests.committed(effect.proposalId, index, copies);
      if (known) answer(known.origin, index, known.result, copies);
    },
    applied: (index, result) => {
      const assignment = assigningAt.get(index);
      if (assignment) {
        assigningAt.delete(index);
        leaderRole.settled(assignment);
      }
      const waiter = requests.applied(index, result);
      if (waiter) answer(waiter.origin, index, result, waiter.copies);
    },
    fromClients: (asked) => {
      const until = ctx.requestDeadline();
      for (const { requestId } of asked) requests.wait(requestId, until, null);
      const leader = ctx.leader();
      if (leader === ctx.self)
        return append(asked.map(({ requestId, command }) => ({ command, origin: { kind: 'client', requestId } })));
      for (const { requestId, command } of asked) {
        // A master of the previous release would drop the message without an answer.
        if (checked(command, { kind: 'client', requestId }) === undefined) continue;
        if (leader !== null) control(ctx, leader, { type: 'propose', requestId, command });
        else reply(requestId, clientFailure('no-master', 'no master is known here now'));
      }
    },
    fromLocalReplicas: ({ key, outcome, exitCode, error, run }) => {
      const command: Command = {
        type: 'slot.end',
        ...(run && { run }),
        by: ctx.self,
        at: ctx.wall(),
        taskId: key.taskId,
        slot: key.slot,
        generation: key.generation,
        outcome,
        exitCode,
        error,
      };
      report(command);
    },
    fromPeer: (from, message) => {
      const { term } = ctx.consensus();
      if (term !== forwardedIn) forwarded.clear();
      forwardedIn = term;
      const waiting = forwarded.get(from) ?? 0;
      const refusal = isMasterOnly(ctx.state().catalog, message.command)
        ? 'refused'
        : ctx.leader() !== ctx.self
          ? 'no-master'
          : waiting >= LIMITS.proposalsPerPeer
            ? 'busy'
            : undefined;
      if (refusal === undefined) {
        if (message.requestId === NO_REPLY && gather(message.command)) return;
        forwarded.set(from, waiting + 1);
        propose([message.command], { kind: 'peer', peer: from, requestId: message.requestId });
      } else refusePeer(from, message.requestId, refusal);
    },
    resultFromMaster: ({ requestId, ok, index, result, reason }) => {
      if (ok && result) return reply(requestId, { ok: true, index, result, copies: 0 });
      const known = reason === 'busy' || reason === 'superseded' ? reason : 'no-master';
      reply(requestId, clientFailure(known, 'the master did not take the change'));
    },
  };
}
