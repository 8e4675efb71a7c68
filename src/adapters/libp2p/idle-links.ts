import type { NodeId } from '#model/ids.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { PeerPath } from '#ports/transport.ts';
import { ipOf } from './address-book.ts';
import { isLocal, remoteHostOf } from './connection-path.ts';
import type { PeerLinks } from './links.ts';

// Suspends the links that neither end wants or uses: their connection is closed, and the next request dials again.
// README.md has the rules.

export const SUSPEND_METHOD = 'link.suspend';
const ASK_MS = 2_000;
/** The end that has agreed holds its requests back this long at most. By then the other end has closed the link or given up. */
const HOLD_MS = 5_000;
const DIAL_MS = 6_000;
/** Each check suspends one link at most, so that gossip can repair its mesh in between. */
const CHECKS_PER_IDLE_TIME = 10;
/** The framed stream and gossip are always open. Any other stream is a transfer or a circuit. */
const PERMANENT_STREAM = /\/rpc\/1$|^\/meshsub\//;

interface Hooks {
  pathOf(peer: NodeId): PeerPath | undefined;
  dial(peer: NodeId, signal: AbortSignal): Promise<void>;
}

interface Usage {
  usedAt: number;
  /** New requests wait for this while the link may be about to close. */
  hold?: PromiseWithResolvers<void> | undefined;
  /** The link's path is noted here once both ends have agreed to close it. */
  agreedPath?: PeerPath | undefined;
}

export class IdleLinks {
  wanted: readonly NodeId[] = [];
  /** Holds the last path of each suspended link. */
  readonly suspended = new Map<NodeId, PeerPath>();
  readonly #dials = new Map<NodeId, Promise<unknown>>();
  readonly #open = new Map<NodeId, Usage>();
  readonly #links: PeerLinks;
  readonly #hooks: Hooks;
  readonly #idleMs: number;
  readonly #timer: NodeJS.Timeout;

  constructor(self: NodeId, links: PeerLinks, idleMs: number, hooks: Hooks) {
    this.#links = links;
    this.#hooks = hooks;
    this.#idleMs = idleMs;
    this.#timer = setInterval(() => {
      const idle = [...this.#open].filter(([peer, { hold }]) => self < peer && !hold && this.#isIdle(peer));
      const [oldest] = idle.sort(([, a], [, b]) => a.usedAt - b.usedAt);
      if (oldest) void this.#suspend(...oldest);
    }, idleMs / CHECKS_PER_IDLE_TIME).unref();
  }

  onUp(peer: NodeId): void {
    this.suspended.delete(peer);
    this.#open.set(peer, { usedAt: performance.now() });
  }

  onDown(peer: NodeId): void {
    const { hold, agreedPath } = this.#open.get(peer) ?? {};
    this.#open.delete(peer);
    if (agreedPath) this.suspended.set(peer, agreedPath);
    hold?.resolve();
  }

  /** Records a use of the link. If the link is closing or must be dialled, returns a promise to await first, which never rejects. */
  use(peer: NodeId, timeoutMs = DIAL_MS, signal?: AbortSignal): Promise<void> | undefined {
    const usage = this.#open.get(peer);
    if (usage?.hold || this.#needsDial(peer)) {
      const limit = AbortSignal.any([AbortSignal.timeout(Math.ceil(timeoutMs)), ...(signal ? [signal] : [])]);
      return unlessAborted(this.#resume(peer), limit).catch(() => {});
    }
    if (usage) usage.usedAt = performance.now();
    return undefined;
  }

  answer(peer: NodeId): Uint8Array {
    const usage = this.#open.get(peer);
    if (!usage || usage.hold || !this.#isIdle(peer)) return Uint8Array.of(0);
    usage.hold = Promise.withResolvers();
    usage.agreedPath = this.#hooks.pathOf(peer);
    setTimeout(() => release(usage), HOLD_MS).unref();
    return Uint8Array.of(1);
  }

  stop(): void {
    clearInterval(this.#timer);
    this.suspended.clear();
  }

  async #suspend(peer: NodeId, usage: Usage): Promise<void> {
    usage.hold = Promise.withResolvers();
    const asking = this.#links.get(peer)?.request(SUSPEND_METHOD, new Uint8Array(0), { timeoutMs: ASK_MS });
    const answer = await asking?.catch(() => undefined);
    if (answer?.[0] !== 1 || this.#open.get(peer) !== usage || !this.#isIdle(peer)) return release(usage);
    usage.agreedPath = this.#hooks.pathOf(peer);
    this.#links.cut(peer);
  }

  async #resume(peer: NodeId): Promise<void> {
    await this.#open.get(peer)?.hold?.promise;
    if (this.#needsDial(peer) && !this.#dials.has(peer)) {
      const dial = this.#hooks.dial(peer, AbortSignal.timeout(DIAL_MS)).catch(() => this.suspended.delete(peer));
      this.#dials.set(peer, dial);
      void dial.then(() => this.#dials.delete(peer));
    }
    await this.#dials.get(peer);
  }

  /** A wanted peer is redialled in the background, so a request for it fails at once. Nothing else dials the other members. */
  #needsDial(peer: NodeId): boolean {
    return this.suspended.has(peer) || (!this.#open.has(peer) && this.wanted.length > 0 && !this.wanted.includes(peer));
  }

  #isIdle(peer: NodeId): boolean {
    const [connection, usage] = [this.#links.connection(peer), this.#open.get(peer)];
    if (!connection || !usage || this.wanted.includes(peer)) return false;
    const isUnused =
      performance.now() - usage.usedAt >= this.#idleMs &&
      !this.#links.get(peer)?.awaitsAnswer &&
      connection.streams.every(({ protocol }) => PERMANENT_STREAM.test(protocol));
    const listensThere = this.#links.helloOf(peer)?.addresses.some((one) => ipOf(one) === remoteHostOf(connection));
    const mayNeedRelay = this.wanted.some((other) => this.#hooks.pathOf(other)?.kind !== 'direct');
    return isUnused && listensThere === true && isLocal(connection) && !mayNeedRelay;
  }
}

/** Keeps the link open for another idle period. */
function release(usage: Usage): void {
  usage.hold?.resolve();
  usage.hold = undefined;
  usage.agreedPath = undefined;
  usage.usedAt = performance.now();
}
