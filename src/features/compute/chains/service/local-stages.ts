import { nodeName } from '#services/api/views.ts';
import type { FeatureContext } from '#features/context.ts';
import type { Span } from '#features/monitoring/telemetry/model.ts';
import { chains, sessionOf } from '../core/records.ts';
import { lastHandlers, type Stage } from '../model.ts';
import { type Failure, MAX_ERROR_LENGTH, NO_BODY, type Work } from '../model/messages.ts';
import { preciseNow } from './cluster.ts';
import { joinPackets, statusText } from './handler-call.ts';
import type { PeerStreams } from './peer-streams.ts';
import { type Call, type Job, type StageEvents, StageQueue } from './stage-queue.ts';

// The handlers on this machine: collects the inputs of joins, queues packets, and sends each output on to the next machines.

const MAX_JOINS = 16_384;
const MAX_JOIN_BYTES = 256 * 1024 * 1024;

export class LocalStages {
  readonly #ctx: FeatureContext;
  readonly #streams: PeerStreams;
  /** By task name. */
  readonly #queues = new Map<string, StageQueue>();
  /** Inputs that wait for the others, oldest first. */
  readonly #joins = new Map<string, Job[]>();
  #joinBytes = 0;

  readonly #events: StageEvents = {
    onFailure: (job, cause, message) => this.#fail(job.work, cause, message),
    onAnswer: (job, stage, call, answer) => {
      const { status, type, body } = answer;
      const spans = [...job.work.spans, this.#span(job, stage, call, body.length)];
      if (status >= 200 && status < 300) this.#forward(job, { type, spans }, body);
      else this.#fail({ ...job.work, spans }, status >= 400 && status < 500 ? 'rejected' : 'error', statusText(answer));
    },
  };

  constructor(ctx: FeatureContext, streams: PeerStreams) {
    this.#ctx = ctx;
    this.#streams = streams;
  }

  /** Returns the packet's result if `work` is the output of the last of several last handlers. */
  receive(work: Work, body: Uint8Array): Job | undefined {
    const state = this.#ctx.driver.peer.state();
    const spec = chains.get(state, work.chain)?.spec;
    const isResult = work.to === work.route.length;
    const queue = this.#queueOf(work);
    if (!spec || !(queue || isResult) || work.route.length !== spec.handlers.length) {
      this.#fail(work, 'unavailable', 'it does not run there');
      return undefined;
    }
    const receivedAt = preciseNow();
    const job = { work, spec, packet: { body, type: work.type }, receivedAt, deadline: receivedAt + work.budgetMs };
    const inputs = (spec.handlers[work.to]?.after ?? lastHandlers(spec.handlers)).length;
    const complete = inputs > 1 ? this.#join(job, inputs) : job;
    if (complete) queue?.add(complete);
    return isResult ? complete : undefined;
  }

  /** Closes the queues of tasks that are gone, and forgets joins that can no longer finish. */
  sweep(): void {
    const { taskNames } = this.#ctx.driver.peer.state();
    for (const [task, queue] of this.#queues) if (!taskNames.has(task) && this.#queues.delete(task)) queue.close();
    const now = preciseNow();
    for (const [key, [first]] of this.#joins) if (first && first.deadline < now) this.#removeJoin(key);
  }

  close(): void {
    for (const queue of this.#queues.values()) queue.close();
  }

  #queueOf({ chain, session: name, route, to }: Work): StageQueue | undefined {
    const task = route[to]?.task ?? '';
    if (!this.#queues.has(task)) {
      const { peer } = this.#ctx.driver;
      const session = sessionOf(peer.state(), chain, name);
      const stage = session && [...session.stages, ...session.previous].find((one) => one.task === task);
      if (stage?.node === peer.self) this.#queues.set(task, new StageQueue(this.#ctx, stage, this.#events));
    }
    return this.#queues.get(task);
  }

  /** The joined packet, once all inputs are here. */
  #join(job: Job, inputs: number): Job | undefined {
    const { work, spec } = job;
    const key = `${work.entry} ${work.id} ${work.to}`;
    const parts = [...(this.#joins.get(key) ?? []), job];
    this.#joins.set(key, parts);
    this.#joinBytes += job.packet.body.length;
    if (parts.length < inputs) {
      while (this.#joins.size > MAX_JOINS || this.#joinBytes > MAX_JOIN_BYTES) {
        const [oldest] = this.#removeJoin(this.#joins.keys().next().value ?? '');
        if (oldest) this.#fail(oldest.work, 'unavailable', 'too many packets wait for their other inputs');
      }
      return undefined;
    }
    this.#removeJoin(key);
    const named = parts
      .toSorted((a, b) => a.work.from - b.work.from)
      .map((part) => [spec.handlers[part.work.from]?.name ?? '', part.packet] as const);
    const spans = new Map(parts.flatMap((part) => part.work.spans).map((span) => [span.handler, span]));
    return { ...job, packet: joinPackets(named), work: { ...work, spans: [...spans.values()] } };
  }

  #removeJoin(key: string): Job[] {
    const parts = this.#joins.get(key) ?? [];
    this.#joins.delete(key);
    for (const { packet } of parts) this.#joinBytes -= packet.body.length;
    return parts;
  }

  #span({ work, spec, packet, receivedAt }: Job, stage: Stage, call: Call, outputBytes: number): Span {
    const { peer } = this.#ctx.driver;
    const end = preciseNow();
    return {
      handler: stage.handler,
      variant: stage.variant,
      task: stage.task,
      node: nodeName(peer, peer.self),
      via: spec.handlers[work.from]?.name ?? '',
      capacity: stage.replicas * stage.concurrency,
      recv: receivedAt,
      ...call,
      end,
      sent: end,
      inputBytes: packet.body.length,
      outputBytes,
    };
  }

  #forward({ work, spec, deadline }: Job, output: Pick<Work, 'type' | 'spans'>, body: Uint8Array): void {
    const name = spec.handlers[work.to]?.name ?? '';
    const onward = { ...work, ...output, from: work.to, budgetMs: deadline - preciseNow() };
    const next = work.route.flatMap(({ node }, to) => (spec.handlers[to]?.after.includes(name) ? { node, to } : []));
    if (next.length === 0 && spec.joinsResults) next.push({ node: work.entry, to: work.route.length });
    const isSent =
      next.length === 0
        ? this.#streams.send(work.entry, { kind: 'result', id: work.id, ...output }, body)
        : next.every(({ node, to }) => this.#streams.send(node, { ...onward, to }, body));
    if (!isSent) this.#fail(work, 'unavailable', 'the link to the next machine is congested');
  }

  #fail({ entry, id, spans, chain, to }: Work, cause: Failure['cause'], text: string): void {
    const { peer } = this.#ctx.driver;
    const handler = chains.get(peer.state(), chain)?.spec.handlers[to]?.name;
    const message = `handler ${handler ?? to} on ${nodeName(peer, peer.self)}: ${text}`.slice(0, MAX_ERROR_LENGTH);
    const named = handler !== undefined && { handler };
    this.#streams.send(entry, { kind: 'failure', id, cause, message, ...named, spans }, NO_BODY);
  }
}
