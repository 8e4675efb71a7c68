import { expect, test } from 'vitest';
import {
  Entry,
  type EntryContext,
  type EntryEffect,
  type EntryEvent,
  type Outcome,
} from '#features/compute/chains/core/entry.ts';
import type { Failure } from '#features/compute/chains/model/messages.ts';
import type { Span } from '#features/monitoring/telemetry/model.ts';
import { nodeId } from '#model/ids.ts';
import { createRng } from '#model/random.ts';

type Send = Extract<EntryEffect, { type: 'send' }>;
const NODE = nodeId('n2');

/** An entry in virtual time. `respond` plays the rest of the chain. */
class Bed {
  readonly entry = new Entry();
  readonly outcomes: Outcome[] = [];
  readonly #later = new Map<number, EntryEvent[]>();
  readonly #respond: (send: Send, bed: Bed) => void;
  ctx: EntryContext;
  now = 0;

  constructor(spec: Partial<EntryContext['spec']>, respond: (send: Send, bed: Bed) => void) {
    let id = 0;
    this.#respond = respond;
    this.ctx = {
      spec: { delivery: 'retry', queue: 16, timeoutMs: 60_000, maxPacketBytes: 100, ...spec },
      route: [{ node: NODE, task: 't' }],
      reason: 'handler a is down',
      capacity: 1,
      nextId: () => ++id,
    };
  }

  post(event: EntryEvent): void {
    for (const effect of this.entry.step(event, this.ctx, this.now))
      if (effect.type === 'send') this.#respond(effect, this);
      else this.outcomes.push(effect.outcome);
  }

  submit(text: string): void {
    this.post({ type: 'submit', packet: { body: Buffer.from(text) }, size: text.length });
  }

  after(ms: number, event: EntryEvent): void {
    const at = this.now + 10 * Math.max(1, Math.ceil(ms / 10));
    this.#later.set(at, [...(this.#later.get(at) ?? []), event]);
  }

  run(ms: number): void {
    for (const end = this.now + ms; this.now < end;) {
      this.now += 10;
      for (const event of [...(this.#later.get(this.now) ?? []), { type: 'tick' } as const]) this.post(event);
    }
  }
}

const result = ({ id, packet }: Send): EntryEvent => ({ type: 'result', id, packet, spans: [] });
const failure = ({ id }: Send, cause: Failure['cause']): EntryEvent => ({
  type: 'failure',
  failure: { kind: 'failure', id, cause, message: cause, handler: 'a', spans: [] },
});

test('10,000 packets get one result each although answers are lost, late and repeated', () => {
  const rng = createRng('entry');
  const bed = new Bed({}, (send, { now }) => {
    const luck = rng.next();
    if (luck < 0.001 && !silenced.has(send.sequence)) silenced.add(send.sequence);
    else if (luck < 0.05) bed.after(20, failure(send, 'unavailable'));
    else for (let i = 0; i < (luck < 0.2 ? 2 : 1); i++) bed.after(rng.int(1, 80), result(send));
    if (now % 1000 === 0) bed.after(10, { type: 'lost', node: NODE });
  });
  const silenced = new Set<number>();
  for (let sent = 0; sent < 10_000 || !bed.entry.isIdle; bed.run(10))
    while (sent < 10_000 && bed.entry.hasCapacity(bed.ctx.spec)) bed.submit(String(++sent));
  expect(bed.outcomes.filter(({ sequence, body }) => Buffer.from(body).toString() !== String(sequence))).toEqual([]);
  expect(new Set(bed.outcomes.map(({ sequence }) => sequence)).size).toBe(10_000);
  expect(bed.entry.counts).toMatchObject({ accepted: 10_000, completed: 10_000, failed: 0, dropped: 0 });
  expect(bed.entry.counts.retried).toBeGreaterThan(500);
});

test('a packet fails after crashing a handler twice on its own', () => {
  const causes = ['interrupted', 'crashed', 'crashed'] as const;
  const isolated: boolean[] = [];
  const bed = new Bed({}, (send) => bed.after(10, failure(send, causes[isolated.push(send.isolate) - 1] ?? 'error')));
  bed.submit('poison');
  bed.run(1000);
  expect(isolated).toEqual([false, true, true]);
  expect(bed.outcomes).toMatchObject([{ status: 'failed', cause: 'crashed', attempts: 3 }]);
});

test.each([
  ['retry', 'rejected', 'failed'],
  ['drop', 'unavailable', 'dropped'],
] as const)('in %s mode, a packet that is %s names its handler', (delivery, cause, status) => {
  const bed = new Bed({ delivery }, (send) => bed.after(10, failure(send, cause)));
  bed.submit('x');
  bed.run(20);
  expect(bed.outcomes).toMatchObject([{ status, handler: 'a' }]);
});

test('without a route, packets wait for the timeout and then say why', () => {
  const bed = new Bed({ timeoutMs: 1000 }, () => {});
  bed.ctx = { ...bed.ctx, route: undefined };
  bed.submit('x');
  bed.run(990);
  expect(bed.outcomes).toEqual([]);
  bed.run(10);
  expect(bed.outcomes).toMatchObject([{ cause: 'timeout', error: expect.stringContaining('handler a is down') }]);
});

/** One replica that takes `processMs` per packet, behind links that take `linkMs` in all. */
function oneReplica(processMs: number, linkMs: number) {
  let freeAt = 0;
  return (send: Send, bed: Bed): void => {
    const start = Math.max(freeAt, bed.now);
    freeAt = start + processMs;
    const spans = [{ recv: bed.now, start } as Span];
    bed.after(freeAt + linkMs - bed.now, { type: 'result', id: send.id, packet: send.packet, spans });
  };
}

test('in retry mode, a long queue before a slow handler causes no timeout', () => {
  const bed = new Bed({ queue: 64 }, oneReplica(10_000, 0));
  for (let i = 0; i < 30; i++) bed.submit('slow');
  bed.run(301_000);
  expect(bed.entry.counts).toMatchObject({ completed: 30, retried: 0 });
});

test.each([0, 400])(
  'in drop mode, overload behind %i ms of links keeps the throughput, and the rest is counted',
  (linkMs) => {
    const bed = new Bed({ delivery: 'drop', timeoutMs: 2000, queue: 64 }, oneReplica(100, linkMs));
    for (let i = 0; i < 1000; i++, bed.run(20)) bed.submit('frame');
    bed.run(3000);
    const { completed, dropped, failed, retried } = bed.entry.counts;
    expect({ total: completed + dropped, failed, retried }).toEqual({ total: 1000, failed: 0, retried: 0 });
    expect(completed).toBeGreaterThanOrEqual(200);
  },
);
