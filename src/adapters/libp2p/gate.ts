import type { Connection, Stream } from '@libp2p/interface';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { type ClusterId, type NodeId, nodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { Log } from '#ports/log.ts';
import type { JoinGrant, JoinRequest, MemberList } from '#ports/transport.ts';
import { abortConnection } from './abort-connection.ts';
import {
  type AdmissionKey,
  type AdmissionMode,
  agree,
  chooseMemberKey,
  IDENTITY_KEY,
  invitationKey,
  notListed,
  type Parties,
  proveAsDialler,
  proveAsListener,
  RemoteRefusal,
  type Standing,
  wasRemoved,
} from './admission.ts';
import type { PreAuthLimits } from './pre-auth-limits.ts';
import type { RateLimiter } from './rate-limiter.ts';
import { isDirect } from './connection-path.ts';
import { corkWrites } from './cork-writes.ts';
import type { Counters } from './counters.ts';
import { deadline } from './deadline.ts';
import { FrameChannel } from './frame-channel.ts';
import { FrameError } from './frame-reader.ts';
import { decodeJoinRequest, encodeGrant, writeRefusal } from './join-messages.ts';
import type { MemberChecks } from './member-checks.ts';
import type { PeerInfo } from './peer-info.ts';
import { requireInternals } from './internals.ts';

// Every connection starts as a stranger. It is admitted, or it is closed when its time is up. All other protocols ask
// `admitted(connection)` first.

export const admissionProtocol = (cluster: ClusterId): string => `/task-org/${cluster}/admit/1`;

/** A committed invitation, as this peer knows it. */
export interface Invitation {
  readonly id: string;
  /** 32 bytes. */
  readonly key: Uint8Array;
  /** Wall milliseconds. */
  readonly expiresAt: number;
  readonly usesLeft: number;
}

export interface GateLimits {
  /** From the connection's opening to admission. */
  readonly admissionMs: number;
  /** The same for a peer that holds the current secret and is not in the allow-list yet. */
  readonly heldMs: number;
  /** For the whole of joining, the commit included. */
  readonly joinMs: number;
  /** Connections not admitted yet. */
  readonly pendingConnections: number;
  readonly joinsInFlight: number;
}

export interface GateHooks {
  readonly checks: MemberChecks;
  /** A member refuses this peer as too old (wrong_version) or as a duplicate (already_exists). */
  onRejected(error: TaskOrgError): void;
  /** Newest first. */
  keys(): readonly AdmissionKey[];
  isKnown(peer: NodeId): boolean;
  /** Whether this end dialled the connection for transfers. */
  isBulk(connection: Connection): boolean;
  onAdmitted(connection: Connection, peer: NodeId, isBulk: boolean): void;
  memberList(): MemberList | undefined;
  /** A peer in the allow-list says that this one was removed. */
  onStruck(by: NodeId): void;
  onGone(connection: Connection, peer: NodeId): void;
  onJoinRequest(request: JoinRequest, signal: AbortSignal): Promise<JoinGrant>;
  wallNow(): number;
}

interface Visitor {
  readonly connection: Connection;
  readonly peer: NodeId;
  state: 'stranger' | 'proving' | 'joining' | 'accepted' | 'admitted';
  cancelDeadline: () => void;
  /** The deadline is prolonged once, whoever holds. */
  prolonged: boolean;
  /** The key it proved while outside the allow-list: good for a hold while it is the current one. */
  heldBy: string | null;
  /** Resolves or rejects a hold on the allow-list. */
  readonly hold: PromiseWithResolvers<void>;
}

const HELLO_FRAME_BYTES = 64 * 1024;

export class AdmissionGate {
  readonly #cluster: ClusterId;
  readonly #self: NodeId;
  readonly #limits: GateLimits;
  readonly #hooks: GateHooks;
  readonly #allowance: PreAuthLimits;
  readonly #conduct: RateLimiter;
  readonly #counters: Counters;
  readonly #log: Log;
  readonly #visitors = new Map<string, Visitor>();
  /** Connections that have proven nothing yet, oldest first. */
  readonly #unproven = new Set<Visitor>();
  #strangers = 0;
  #joins = 0;
  #invitations = new Map<string, Invitation>();

  constructor(
    options: { clusterId: ClusterId; self: NodeId; limits: GateLimits },
    hooks: GateHooks,
    allowance: PreAuthLimits,
    conduct: RateLimiter,
    counters: Counters,
    log: Log,
  ) {
    this.#cluster = options.clusterId;
    this.#self = options.self;
    this.#limits = options.limits;
    this.#hooks = hooks;
    this.#allowance = allowance;
    this.#conduct = conduct;
    this.#counters = counters;
    this.#log = log;
  }

  /** True once this end has accepted the other: its streams may be served. */
  admitted(connection: Connection): boolean {
    const state = this.#visitors.get(connection.id)?.state;
    return state === 'accepted' || state === 'admitted';
  }

  setInvitations(invitations: readonly Invitation[]): void {
    this.#invitations = new Map(
      invitations.slice(0, LIMITS.invitations).map((invitation) => [invitation.id, invitation]),
    );
  }

  /** The allow-list changed: whoever was held and is in it now goes on; whoever was struck off is cut. */
  reviewAll(): void {
    for (const visitor of [...this.#visitors.values()]) {
      if (this.#hooks.isKnown(visitor.peer)) visitor.hold.resolve();
      else if (visitor.heldBy !== null && !this.#hooks.keys().some((key) => key.current && key.id === visitor.heldBy))
        visitor.hold.reject(notListed());
      else if (visitor.state === 'accepted' || visitor.state === 'admitted') this.#drop(visitor, 'struck_off');
    }
  }

  onOpen(connection: Connection): void {
    if (this.#visitors.has(connection.id)) return;
    const peer = nodeId(connection.remotePeer.toString());
    if (this.#conduct.isBanned(peer)) {
      this.#counters.add('refused_held_off');
      abortConnection(connection, 'it is held off for what it sent');
      return;
    }
    this.#allowance.opened(connection);
    countStreams(connection, () => this.#conduct.spend(peer, 'streams'));
    if (isDirect(connection)) corkWrites(connection);
    if (this.#strangers >= this.#limits.pendingConnections) {
      // A flood of strangers must not keep members out: a member proves itself within milliseconds, so the oldest goes.
      const oldest = this.#unproven.values().next().value;
      if (oldest) this.#drop(oldest, 'refused_too_many_strangers');
      else {
        abortConnection(connection, 'too many connections wait for admission');
        return;
      }
    }
    const visitor: Visitor = {
      connection,
      peer,
      state: 'stranger',
      cancelDeadline: deadline(this.#admissionMs(connection), () => this.#overdue(visitor)),
      prolonged: false,
      heldBy: null,
      hold: Promise.withResolvers<void>(),
    };
    visitor.hold.promise.catch(() => {});
    this.#visitors.set(connection.id, visitor);
    this.#unproven.add(visitor);
    this.#strangers++;
    this.#counters.add('connections_opened');
    connection.addEventListener('close', () => this.onClose(connection), { once: true });
    if (connection.status !== 'open') {
      this.onClose(connection);
      return;
    }
    if (connection.direction === 'outbound') void this.#dial(visitor);
  }

  onClose(connection: Connection): void {
    const visitor = this.#visitors.get(connection.id);
    if (!visitor) return;
    this.#visitors.delete(connection.id);
    this.#hooks.checks.forget(visitor.connection);
    this.#unproven.delete(visitor);
    visitor.cancelDeadline();
    visitor.hold.reject(new Error('the connection has closed'));
    if (visitor.state !== 'admitted') this.#strangers--;
    this.#hooks.onGone(connection, visitor.peer);
  }

  /** The admission protocol's handler. */
  async serve(stream: Stream, connection: Connection): Promise<void> {
    const visitor = this.#visitors.get(connection.id);
    if (visitor?.state !== 'stranger' || connection.direction !== 'inbound') {
      this.#counters.add('refused_unexpected');
      stream.abort(new Error('admission is run once, by the dialler'));
      return;
    }
    visitor.state = 'proving';
    const channel = new FrameChannel(stream, HELLO_FRAME_BYTES);
    try {
      const proven = await proveAsListener(
        channel,
        (mode, ids, remote) => this.#choose(visitor, mode, ids, remote),
        this.#parties(visitor),
        this.#local(),
      );
      if (proven.mode === 'join') await this.#join(visitor, channel, proven.key.id, proven.remote);
      else await this.#settle(visitor, channel, proven.key, proven.remote);
    } catch (cause) {
      this.#refused(visitor, channel, cause);
    }
  }

  close(): void {
    for (const visitor of [...this.#visitors.values()]) {
      visitor.cancelDeadline();
      abortConnection(visitor.connection, 'stopping');
    }
  }

  async #dial(visitor: Visitor): Promise<void> {
    visitor.state = 'proving';
    let channel: FrameChannel | null = null;
    try {
      const stream = await visitor.connection.newStream(admissionProtocol(this.#cluster), {
        signal: AbortSignal.timeout(this.#admissionMs(visitor.connection)),
      });
      channel = new FrameChannel(stream, HELLO_FRAME_BYTES);
      const local = { ...this.#local(), isBulk: this.#hooks.isBulk(visitor.connection) };
      const { key, remote } = await proveAsDialler(
        channel,
        'member',
        this.#hooks.keys(),
        this.#parties(visitor),
        local,
      );
      await this.#settle(visitor, channel, key, remote);
    } catch (cause) {
      if (cause instanceof TaskOrgError && cause.kind === 'not_listed' && this.#hooks.isKnown(visitor.peer))
        this.#hooks.onStruck(visitor.peer);
      this.#refused(visitor, channel, cause);
    }
  }

  async #settle(visitor: Visitor, channel: FrameChannel, key: AdmissionKey, remote: PeerInfo): Promise<void> {
    // A removed peer may still know an older secret: only the current one buys time outside the allow-list.
    const standing = this.#standing(visitor, remote);
    if (standing === 'listed') visitor.hold.resolve();
    else if (standing === 'removed' || !key.current) visitor.hold.reject(notListed());
    else visitor.heldBy = key.id;
    const prolong = (): void => {
      if (visitor.prolonged) return;
      visitor.prolonged = true;
      this.#unproven.delete(visitor);
      this.#counters.add('held');
      this.#deadline(visitor, this.#limits.heldMs);
    };
    const listed = visitor.hold.promise;
    const allowed = this.#hooks.checks.check(visitor.connection, visitor.peer, remote)?.then(() => listed) ?? listed;
    await agree(channel, allowed, () => this.#accept(visitor), prolong).catch((cause: unknown) => {
      const isFinal = cause instanceof RemoteRefusal && ['wrong_version', 'already_exists'].includes(cause.code);
      if (isFinal && (key.current || key === IDENTITY_KEY) && this.#hooks.isKnown(visitor.peer))
        this.#hooks.onRejected(cause);
      throw cause;
    });
    if (this.#visitors.get(visitor.connection.id) !== visitor) return;
    visitor.cancelDeadline();
    visitor.state = 'admitted';
    this.#unproven.delete(visitor);
    this.#strangers--;
    this.#counters.add('admitted');
    this.#conduct.spend(visitor.peer, 'connections');
    if (this.#conduct.isBanned(visitor.peer)) return;
    channel.close().catch(() => {});
    this.#hooks.onAdmitted(visitor.connection, visitor.peer, remote.isBulk || this.#hooks.isBulk(visitor.connection));
  }

  #accept(visitor: Visitor): void {
    this.#allowance.lift(visitor.connection);
    if (visitor.state === 'proving') visitor.state = 'accepted';
  }

  #local(): PeerInfo {
    return { ...this.#hooks.checks.local, position: this.#hooks.memberList()?.position };
  }

  /** The allow-list may name a removed peer on the word of a member that is behind, so the records come first. */
  #standing({ peer }: Visitor, remote: PeerInfo): Standing {
    if (wasRemoved(peer, remote, this.#hooks.memberList())) return 'removed';
    return this.#hooks.isKnown(peer) ? 'listed' : 'unknown';
  }

  #choose(
    visitor: Visitor,
    mode: AdmissionMode,
    ids: readonly string[],
    remote: PeerInfo,
  ): AdmissionKey | TaskOrgError {
    if (mode === 'member') return chooseMemberKey(this.#hooks.keys(), ids, this.#standing(visitor, remote));
    const invitation = this.#invitations.get(ids[0] ?? '');
    if (!invitation)
      return new TaskOrgError(
        'token_invalid',
        'this invitation is not known here: used up, withdrawn, or not replicated yet',
      );
    if (invitation.expiresAt <= this.#hooks.wallNow())
      return new TaskOrgError('token_expired', 'this invitation has expired');
    // A peer whose grant was lost on the way asks again: its place is taken already, by itself.
    if (invitation.usesLeft <= 0 && !this.#hooks.isKnown(visitor.peer))
      return new TaskOrgError('token_invalid', 'this invitation is used up');
    if (this.#joins >= this.#limits.joinsInFlight)
      return new TaskOrgError('busy', 'too many peers are joining at once', { retryable: true });
    return invitationKey(invitation.id, invitation.key, this.#cluster);
  }

  async #join(visitor: Visitor, channel: FrameChannel, invitationId: string, remote: PeerInfo): Promise<void> {
    visitor.state = 'joining';
    this.#unproven.delete(visitor);
    this.#joins++;
    this.#deadline(visitor, this.#limits.joinMs);
    const controller = new AbortController();
    visitor.hold.promise.catch(() => controller.abort());
    try {
      const request = decodeJoinRequest(await channel.read(), visitor.peer, invitationId);
      const tooOld = this.#hooks.checks.checkVersion(visitor.connection, visitor.peer, remote);
      if (tooOld) throw tooOld;
      const grant = await this.#hooks.onJoinRequest(request, controller.signal);
      channel.write(encodeGrant(grant));
      this.#counters.add('joined');
      this.#log.info({ peer: visitor.peer, name: request.name }, 'peer joined through this one');
      this.#deadline(visitor, this.#limits.admissionMs);
      // The other end closes once it has read the grant; the deadline sees to the rest.
      await channel.read().catch(() => {});
      await visitor.connection.close();
    } catch (cause) {
      if (!(cause instanceof FrameError)) {
        const error = toTaskOrgError(cause);
        this.#log.warn({ peer: visitor.peer, code: error.code, reason: error.message }, 'join refused');
        writeRefusal(channel, error);
      }
      throw cause;
    } finally {
      this.#joins--;
    }
  }

  #refused(visitor: Visitor, channel: FrameChannel | null, cause: unknown): void {
    if (!this.#visitors.has(visitor.connection.id)) return;
    const reason = cause instanceof FrameError ? cause.reason : cause instanceof TaskOrgError ? cause.code : 'failed';
    this.#counters.add(`refused_${reason}`);
    this.#log.debug({ peer: visitor.peer, reason, detail: String(cause) }, 'connection not admitted');
    if (cause instanceof FrameError || channel === null) {
      this.#drop(visitor, 'dropped');
      return;
    }
    // Give the refusal a moment to arrive; the other end needs to know why.
    this.#deadline(visitor, 100);
  }

  /** Admission takes as many round trips as the encryption before it, so a distant peer gets longer, up to four times. */
  #admissionMs({ timeline }: Connection): number {
    const { admissionMs } = this.#limits;
    return Math.min(4 * admissionMs, Math.max(admissionMs, 2 * (Date.now() - timeline.open)));
  }

  #overdue(visitor: Visitor): void {
    if (this.#visitors.get(visitor.connection.id) === visitor && visitor.state !== 'admitted')
      this.#drop(visitor, 'refused_deadline');
  }

  #deadline(visitor: Visitor, ms: number): void {
    if (visitor.state === 'admitted' || !this.#visitors.has(visitor.connection.id)) return;
    visitor.cancelDeadline();
    visitor.cancelDeadline = deadline(ms, () => this.#overdue(visitor));
  }

  #drop(visitor: Visitor, counter: string): void {
    this.#counters.add(counter);
    abortConnection(visitor.connection, counter);
    this.onClose(visitor.connection);
  }

  #parties(visitor: Visitor): Parties {
    const outbound = visitor.connection.direction === 'outbound';
    return {
      clusterId: this.#cluster,
      dialler: outbound ? this.#self : visitor.peer,
      listener: outbound ? visitor.peer : this.#self,
    };
  }
}

/** Each stream the other end opens, of whatever protocol. */
function countStreams(connection: Connection, accepts: () => boolean): void {
  const { muxer } = requireInternals<{ muxer: EventTarget }>('libp2p', connection, {
    'muxer.addEventListener': 'function',
  });
  muxer.addEventListener('stream', (event) => {
    const { detail } = event as CustomEvent<Stream>;
    if (!accepts()) detail.abort(new Error('more streams than a peer may open'));
  });
}
