import { setTimeout as delay } from 'node:timers/promises';
import type { FeatureContext } from '#features/context.ts';
import { reportSource } from '../core/commands.ts';
import type { Outcome } from '../core/entry.ts';
import { MAX_ERROR_LENGTH } from '../model/messages.ts';
import type { SessionRecord, Stage } from '../model.ts';
import { type HandlerAnswer, type HandlerClient, statusText } from './handler-call.ts';
import type { SessionEntry } from './session-entry.ts';
import { connectTo, localReplicas } from './stage-queue.ts';

const POLL_MS = 50;
const RETRY_MS = 500;
const ANSWER_MS = 30_000;
export const DRAIN_MS = 10_000;
/** Packets count as failing while more than one of this many has failed. */
const RECENT_PACKETS = 20;
/** Failures make the session degraded once they have lasted this long. */
const DEGRADED_AFTER_MS = 3000;
const NO_PACKET_YET = 204;
const END_OF_STREAM = 410;

const CALL_FAILURES: Record<Exclude<HandlerAnswer['kind'], 'answer'>, string> = {
  refused: 'it accepts no connection',
  broken: 'it crashed or closed the connection',
  too_large: 'its packet is too large; raise maxPacket',
  timeout: `no answer within ${ANSWER_MS / 1000} s; it must answer ${NO_PACKET_YET} while it has no packet`,
};

/** Acts as the client of a session whose source runs on this machine: it fetches each packet with a GET, and submits it. */
export class SourceReader {
  readonly #ctx: FeatureContext;
  readonly #entry: SessionEntry;
  readonly #stage: Stage;
  readonly #session: Pick<SessionRecord, 'chain' | 'name'>;
  /** The latest failure of each kind, and when the failures began. */
  readonly #failures = new Map<'source' | 'packet', { readonly since: number; readonly text: string }>();
  readonly #counts = { submitted: 0, ok: 0, failed: 0, dropped: 0 };
  readonly #id: number;
  #recent: readonly Outcome['status'][] = [];
  #pausedUntil = 0;
  #isFetching = false;
  #client: HandlerClient | undefined;
  /** The start of the replica that the client leads to. Each start has another port. */
  #connectedTo = '';
  #state: 'reading' | 'ended' | 'closed' = 'reading';
  #isReporting = false;
  #wake = (): void => {};

  constructor(ctx: FeatureContext, entry: SessionEntry, session: SessionRecord, stage: Stage) {
    this.#ctx = ctx;
    this.#entry = entry;
    this.#session = session;
    this.#stage = stage;
    this.#id = Math.floor(ctx.clock.wall());
    // A restarted agent keeps the recorded problem until it has seen a success.
    if (stage.problem) this.#failures.set('source', { since: Number.NEGATIVE_INFINITY, text: stage.problem });
    void this.#read();
  }

  /** Packets that have been fetched still complete. */
  close(): void {
    this.#state = 'closed';
  }

  /** Fetches nothing for a while, and waits for the packets that it has, so that the session can stop without losing them. */
  async drain(): Promise<void> {
    const { clock } = this.#ctx;
    const deadline = clock.mono() + DRAIN_MS;
    this.#pausedUntil = deadline + DRAIN_MS;
    while ((this.#isFetching || this.#openPackets > 0) && clock.mono() < deadline) await delay(POLL_MS);
  }

  get #openPackets(): number {
    const { submitted, ok, failed, dropped } = this.#counts;
    return submitted - ok - failed - dropped;
  }

  /** Commits its start, the end of the stream, or a change between working and failing. If that fails, the next call tries again. */
  async report(recorded: Stage): Promise<void> {
    const { driver, clock } = this.#ctx;
    const { ok, failed, dropped } = this.#counts;
    const hasEnded = this.#state === 'ended' && this.#openPackets === 0;
    const problem = [...this.#failures.values()].find(({ since }) => clock.mono() - since >= DEGRADED_AFTER_MS)?.text;
    const isNews = hasEnded || recorded.reader !== this.#id || Boolean(problem) !== Boolean(recorded.problem);
    if (this.#isReporting || !isNews) return;
    const summary = `${ok} packets ok, ${failed} failed, ${dropped} dropped`;
    const message = (hasEnded ? summary : (problem ?? '')).slice(0, MAX_ERROR_LENGTH).toWellFormed();
    const { chain, name: session } = this.#session;
    const body = { chain, session, task: recorded.task, reader: this.#id, hasEnded, message };
    this.#isReporting = true;
    await driver.propose(reportSource.create({ by: driver.peer.self, at: clock.wall() }, body)).catch(() => {});
    this.#isReporting = false;
  }

  async #read(): Promise<void> {
    const { clock } = this.#ctx;
    for (let dueAt: number = clock.mono(); this.#state === 'reading';) {
      const waitMs = this.#entry.wantsPacketOf(this.#stage)
        ? Math.max(dueAt, this.#pausedUntil) - clock.mono()
        : POLL_MS;
      if (waitMs > 0) await this.#pause(Math.min(waitMs, RETRY_MS));
      else {
        // A late timer is made up for, but a long wait causes no burst.
        dueAt = Math.max(dueAt, clock.mono() - POLL_MS);
        this.#isFetching = true;
        dueAt += this.#onAnswer(await this.#fetch());
        this.#isFetching = false;
      }
    }
  }

  /** Ends early when a packet has completed. */
  #pause(ms: number): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const timer = setTimeout(resolve, ms);
    this.#wake = resolve;
    return promise.finally(() => clearTimeout(timer));
  }

  async #fetch(): Promise<HandlerAnswer> {
    const [fact] = localReplicas(this.#ctx, this.#stage);
    const start = `${fact?.handle} ${fact?.restarts}`;
    if (start !== this.#connectedTo) this.#client = undefined;
    this.#connectedTo = start;
    this.#client ??= await connectTo(this.#ctx, this.#stage, fact);
    const headers = { 'x-chain-session': this.#session.name };
    const limits = { maxBytes: this.#entry.spec.maxPacketBytes, timeoutMs: ANSWER_MS };
    return (await this.#client?.call({ path: this.#stage.path, headers, ...limits })) ?? { kind: 'refused' };
  }

  /** Returns the time from this request to the next. */
  #onAnswer(answer: HandlerAnswer): number {
    if (answer.kind !== 'answer' || (answer.status >= 300 && answer.status !== END_OF_STREAM)) {
      const text = answer.kind === 'answer' ? statusText(answer) : CALL_FAILURES[answer.kind];
      this.#fail('source', `GET ${this.#stage.path} of the source ${this.#stage.handler} fails: ${text}`);
      this.#client = undefined;
      return RETRY_MS;
    }
    this.#failures.delete('source');
    if (answer.status === END_OF_STREAM) this.#state = 'ended';
    if (answer.status === END_OF_STREAM || answer.status === NO_PACKET_YET) return POLL_MS;
    // With at most one packet a millisecond, numbers that start at the time never repeat those of an earlier reader.
    if (this.#counts.submitted++ === 0) this.#entry.core.skipTo(Math.floor(this.#ctx.clock.wall()));
    void this.#entry.submitFrom(this.#stage, answer).then((outcome) => this.#onOutcome(outcome));
    return Math.max(1, 1000 / (this.#entry.spec.rate || Number.POSITIVE_INFINITY));
  }

  #onOutcome({ status, error }: Outcome): void {
    this.#counts[status]++;
    this.#recent = [...this.#recent, status].slice(-RECENT_PACKETS);
    if (status !== 'ok') this.#fail('packet', `packets of the source do not complete: ${error}`);
    else if (this.#recent.filter((one) => one === 'failed').length <= 1) this.#failures.delete('packet');
    this.#wake();
  }

  #fail(kind: 'source' | 'packet', text: string): void {
    this.#failures.set(kind, { since: this.#failures.get(kind)?.since ?? this.#ctx.clock.mono(), text });
  }
}
