import type { LogEntry, Membership, PersistOp, RaftMessage } from '#core/consensus/types.ts';
import { createState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import type { ClusterState } from '#core/state/types.ts';
import { compareGeneration, formatGeneration, type Generation } from '#model/generation.ts';
import type { LogIndex, NodeId, TaskId, Term } from '#model/ids.ts';
import { isExclusive } from '#model/task-spec.ts';
import { InvariantViolation } from './invariant-violation.ts';
import { CommittedData, type DataHistory } from './data-history.ts';
import { readCommand } from './frozen.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { createCatalog } from '#core/state/catalog.ts';

// What must hold of one log and those who keep it. A recovery by force begins another, with the survivor's log as its past.

interface Durable {
  readonly hardState: { readonly term: Term; readonly votedFor: NodeId | null };
  readonly lastIndex: number;
}

/** Told of what is committed for the first time, by whoever applies it first. */
export interface Bystander {
  readonly data: DataHistory;
  applied(command: ReturnType<typeof applyEntry>['command'], ok: boolean, state: ClusterState): void;
  /** An exclusive slot. */
  assigned(slot: string, generation: Generation): void;
}

const sameNodes = (a: readonly NodeId[] | null, b: readonly NodeId[] | null): boolean =>
  a === b || (a !== null && b !== null && a.length === b.length && a.every((id) => b.includes(id)));
const sameMembership = (a: Membership, b: Membership): boolean =>
  sameNodes(a.voters, b.voters) && sameNodes(a.outgoing, b.outgoing) && a.pairing === b.pairing;

const sameEntry = (a: LogEntry, b: LogEntry): boolean => {
  if (a === b) return true;
  if (a.index !== b.index || a.term !== b.term || a.payload.kind !== b.payload.kind) return false;
  if (a.payload.kind === 'membership' && b.payload.kind === 'membership')
    return sameMembership(a.payload.membership, b.payload.membership);
  if (a.payload.kind !== 'command' || b.payload.kind !== 'command') return true;
  return a.payload.bytes === b.payload.bytes || Buffer.compare(a.payload.bytes, b.payload.bytes) === 0;
};

/** Entries behind the commit index whose presence on a new leader is looked at. */
const LEADER_DEPTH = 200;
/** Appended entries remembered for log matching. */
const MATCHED = 50_000;

export class LogRules {
  readonly #leaders = new Map<Term, NodeId>();
  /** Entry i is committed[i - 1]. */
  readonly #committed: LogEntry[] = [];
  /** Every committed entry applied once: what all peers' records have to be. */
  readonly reference: ClusterState = createState(createCatalog(FEATURE_CORES));
  readonly #appended = new Map<string, { readonly entry: LogEntry; readonly prevTerm: Term | undefined }>();
  /** The newest term, the vote in it, and the last entry that others were told of. */
  readonly #promised = new Map<NodeId, { term: Term; votedFor: NodeId | null; index: number }>();
  /** Every vote, `voter/term`. */
  readonly #given = new Map<string, NodeId>();
  readonly #generations = new Map<string, Generation>();
  /** Names of the tasks that were accepted. */
  readonly accepted = new Map<TaskId, string>();
  readonly removed = new Set<TaskId>();
  readonly #settled = new Set<TaskId>();
  /** Entries that change the voters, as committed. */
  readonly #voters: { readonly index: number; readonly membership: Membership }[] = [];
  readonly #bystander: Bystander;
  readonly #data: CommittedData;
  /** The past of another log is gone through again. */
  #replays = false;

  constructor(bystander: Bystander) {
    this.#bystander = bystander;
    this.#data = new CommittedData(bystander.data);
  }

  /**
   * A survivor makes its log the beginning of an epoch in which it is the only voter: what was committed, as far as its own log
   * does not go back, then that. Nothing accepted that stood there may be lost.
   */
  recovered(survivor: NodeId, entries: readonly LogEntry[], snapshotIndex: number): LogRules {
    const next = new LogRules(this.#bystander);
    next.#replays = true;
    for (const entry of [...this.#committed.slice(0, snapshotIndex), ...entries]) {
      next.#committed.push(entry);
      next.#refer(entry);
    }
    next.#replays = false;
    next.#voters.push({ index: next.#committed.length, membership: { voters: [survivor], outgoing: null } });
    return next;
  }

  /** Election Safety (Raft 5.2): at most one leader a term; Leader Completeness (5.4): it holds every committed entry. */
  leader(node: NodeId, term: Term, has: (index: LogIndex) => Term | undefined): void {
    const before = this.#leaders.get(term);
    if (before !== undefined && before !== node)
      throw new InvariantViolation('one leader a term', `term ${term}: ${before} and ${node}`);
    if (before !== undefined) return;
    this.#leaders.set(term, node);
    for (let i = this.#committed.length; i > Math.max(0, this.#committed.length - LEADER_DEPTH); i--) {
      const entry = this.#committed[i - 1] as LogEntry;
      if (entry.term > term) continue;
      const storedTerm = has(entry.index);
      if (storedTerm !== undefined && storedTerm !== entry.term)
        throw new InvariantViolation('leader completeness', `${node} leads term ${term} with another entry at ${i}`);
      if (storedTerm === undefined && i === this.#committed.length)
        throw new InvariantViolation('leader completeness', `${node} leads term ${term} without entry ${i}`);
    }
  }

  /** Log Matching (5.3): entries of one index and term are the same everywhere, and so is what stands before them. */
  appended(node: NodeId, ops: readonly PersistOp[], termAt: (index: LogIndex) => Term | undefined): void {
    for (const op of ops) {
      if (op.type === 'truncate') this.takenBack(node, op.from);
      if (op.type !== 'append') continue;
      op.entries.forEach((entry, i) => {
        const prevTerm = i > 0 ? (op.entries[i - 1] as LogEntry).term : termAt((entry.index - 1) as LogIndex);
        const key = `${entry.index}/${entry.term}`;
        const known = this.#appended.get(key);
        if (known === undefined) {
          this.#appended.set(key, { entry, prevTerm });
          if (this.#appended.size > MATCHED) this.#appended.delete(this.#appended.keys().next().value as string);
        } else if (
          !sameEntry(known.entry, entry) ||
          (prevTerm !== undefined && known.prevTerm !== undefined && prevTerm !== known.prevTerm)
        ) {
          throw new InvariantViolation(
            'log matching',
            `${node} appends another entry ${entry.index} of term ${entry.term}`,
          );
        }
      });
    }
  }

  /** State Machine Safety (5.4.3): nobody applies another entry at an index. */
  applied(node: NodeId, entry: LogEntry): void {
    const known = this.#committed[entry.index - 1];
    if (known === undefined) {
      if (entry.index !== this.#committed.length + 1)
        throw new InvariantViolation(
          'applied in order',
          `${node} applies ${entry.index} after ${this.#committed.length}`,
        );
      this.#committed.push(entry);
      this.#refer(entry);
    } else if (!sameEntry(known, entry))
      throw new InvariantViolation(
        'state machine safety',
        `${node} applies another entry at ${entry.index} (term ${entry.term}, committed ${known.term})`,
      );
  }

  #refer(entry: LogEntry): void {
    const state = this.reference;
    if (entry.payload.kind === 'membership') this.#reconfigured(entry.index, entry.payload.membership);
    if (entry.payload.kind !== 'command') {
      state.applied = entry.index;
      return;
    }
    const { command, result, dataSets } = applyEntry(state, entry.index, entry.payload.bytes, readCommand);
    this.#data.committed(state, dataSets, this.#replays);
    if (command.type === 'task.submit') this.#settled.add(command.submission.id);
    if (command.type === 'task.refuse') this.#settled.add(command.id);
    if (!this.#replays) this.#bystander.applied(command, result.ok, state);
    if (!result.ok) return;
    if (command.type === 'task.submit') this.accepted.set(command.submission.id, command.submission.spec.name);
    else if (command.type === 'task.remove') this.removed.add(command.taskId);
    else if (command.type === 'slot.assign') {
      this.#data.assigned(state, command.taskId, command.slot);
      this.#assigned(command.taskId, command.slot, command.generation);
    }
  }

  /** Joint consensus (thesis 4.3): from one set of voters to another only through a membership of both. */
  #reconfigured(index: number, after: Membership): void {
    const before = this.#voters.at(-1)?.membership;
    this.#voters.push({ index, membership: after });
    if (this.#replays || before === undefined || sameMembership(before, after)) return;
    const entered = before.outgoing === null && sameNodes(after.outgoing, before.voters);
    const left = before.outgoing !== null && after.outgoing === null && sameNodes(after.voters, before.voters);
    const isTakeover = after.pairing !== undefined && after.pairing === before.pairing && after.voters.length === 1;
    if (!entered && !left && !isTakeover)
      throw new InvariantViolation(
        'voters change by joint consensus',
        `at ${index} from ${JSON.stringify(before)} to ${JSON.stringify(after)}`,
      );
  }
  /** What a peer installs is what the log gives at that index. */
  snapshot(node: NodeId, s: { readonly index: number; readonly term: Term; readonly membership: Membership }): void {
    const entry = this.#committed[s.index - 1];
    if (entry === undefined || entry.term !== s.term)
      throw new InvariantViolation('snapshots are of the log', `${node}: entry ${s.index} is not of term ${s.term}`);
    const last = this.#voters.findLast((v) => v.index <= s.index)?.membership;
    if (last !== undefined && !sameMembership(last, s.membership))
      throw new InvariantViolation(
        'snapshots are of the log',
        `${node}: the voters at ${s.index} are ${JSON.stringify(last)}, not ${JSON.stringify(s.membership)}`,
      );
  }

  /** Generations of a slot strictly rise, over every assignment that took effect. */
  #assigned(task: TaskId, slotIndex: number, generation: Generation): void {
    const slot = `${task}/${slotIndex}`;
    const before = this.#generations.get(slot);
    if (before !== undefined && compareGeneration(before, generation) >= 0)
      throw new InvariantViolation(
        'generations rise',
        `${slot}: ${formatGeneration(before)} then ${formatGeneration(generation)}`,
      );
    this.#generations.set(slot, generation);
    const spec = this.reference.tasks.get(task)?.spec;
    if (!this.#replays && spec !== undefined && isExclusive(spec)) this.#bystander.assigned(slot, generation);
  }

  /**
   * What a peer has promised to others stands on its disk when it comes back, or it does not vote (Raft 5.2: votedFor and log
   * on stable storage before responding).
   */
  restored(node: NodeId, found: Durable, entries: readonly LogEntry[], mayVote: boolean): void {
    for (const entry of entries) {
      // That very entry was compared with what was appended when it was committed.
      if (this.#committed[entry.index - 1] === entry) continue;
      const known = this.#appended.get(`${entry.index}/${entry.term}`)?.entry;
      if (known !== undefined && !sameEntry(known, entry))
        throw new InvariantViolation('log matching', `${node} reads back another entry ${entry.index}`);
    }
    const said = this.#promised.get(node);
    if (said === undefined || !mayVote) return;
    const { term, votedFor } = found.hardState;
    if (term < said.term || (term === said.term && said.votedFor !== null && votedFor !== said.votedFor))
      throw new InvariantViolation(
        'promises outlive a restart',
        `${node} promised term ${said.term} and voted for ${said.votedFor}; it comes back with ${term} and ${votedFor}`,
      );
    if (found.lastIndex < said.index)
      throw new InvariantViolation(
        'promises outlive a restart',
        `${node} acknowledged entry ${said.index}; it comes back with a log up to ${found.lastIndex}`,
      );
  }
  /** Entries from here on are taken back, or stand in a snapshot: they are no promise any more. */
  takenBack(node: NodeId, from: number): void {
    const said = this.#promised.get(node);
    if (said && said.index >= from) said.index = from - 1;
  }
  #promise(node: NodeId, term: Term, votedFor: NodeId | null, index: number): void {
    const said = this.#promised.get(node) ?? { term, votedFor: null, index: 0 };
    if (term > said.term) [said.term, said.votedFor] = [term, null];
    if (term === said.term) said.votedFor ??= votedFor;
    said.index = Math.max(said.index, index);
    this.#promised.set(node, said);
  }

  /** It begins anew here, without a vote: its logs are apart, its votes stand. */
  returned(node: NodeId): void {
    this.#promised.delete(node);
  }
  /** One vote a term (Raft 5.2), whatever a peer has forgotten since. */
  #votes(node: NodeId, term: Term, to: NodeId): void {
    const key = `${node}/${term}`;
    const before = this.#given.get(key) ?? to;
    if (before !== to)
      throw new InvariantViolation('one vote a term', `${node} votes in term ${term} for ${before}, then for ${to}`);
    this.#given.set(key, to);
  }

  /** A vote, and word of stored entries, leave the machine only when they are durable there (Raft figure 2). */
  sent(node: NodeId, to: NodeId, message: RaftMessage, durable: Durable): void {
    const { term, votedFor } = durable.hardState;
    if (message.type === 'vote-reply' && message.granted && !message.preVote) {
      this.#votes(node, message.term, to);
      this.#promise(node, message.term, to, 0);
      if (term > message.term || (term === message.term && votedFor === to)) return;
      throw new InvariantViolation(
        'vote durable before reply',
        `${node} votes for ${to} in term ${message.term}; on its disk: term ${term}, ${votedFor}`,
      );
    }
    if (message.type === 'append-reply' && message.ok) this.#promise(node, message.term, null, message.index);
    // The write that it waited for may also hold a later leader's truncation. It is then like any delayed reply.
    if (message.type === 'append-reply' && message.ok && message.index > durable.lastIndex && term <= message.term) {
      throw new InvariantViolation(
        'entries durable before reply',
        `${node} says it holds ${message.index}; on its disk: ${durable.lastIndex}`,
      );
    }
  }

  /** What a peer said before it left this log for another; its disk cannot tell any more. */
  said(node: NodeId): { readonly term: Term; readonly votedFor: NodeId | null; readonly index: number } | undefined {
    return this.#promised.get(node);
  }

  // ---- records -----------------------------------------------------------------------------------------------------------

  isSettled(id: TaskId): boolean {
    return this.#settled.has(id);
  }
  get committedCount(): number {
    return this.#committed.length;
  }
}
