import { setTimeout as delay } from 'node:timers/promises';
import { TaskOrgError } from '#model/errors.ts';
import { wallMs } from '#model/ids.ts';
import type { Span } from '#features/monitoring/telemetry/model.ts';
import { deleteSessionCommand, recordMeasurements, startSessionCommand } from '../core/commands.ts';
import { startFailureOf } from '../core/failures.ts';
import { planInput } from '../core/problem.ts';
import { profileTargets } from '../core/profiling.ts';
import { sessionOf, variantDigest } from '../core/records.ts';
import { variantOf } from '../core/stages.ts';
import { chainStatus } from '../core/status.ts';
import { quantile } from '../core/trace.ts';
import type { Packet } from '../model/messages.ts';
import type { ProfileEvent, ProfileRow } from '../model/views.ts';
import { type ChainRecord, isActive, type Measurement, type Plan } from '../model.ts';
import { askPeers, findChain, METHODS } from './cluster.ts';
import { measureLinks } from './links.ts';
import type { ChainRuntime } from './runtime.ts';
import { sessionValues } from './session-values.ts';

// Measures every variant on every node type, in temporary sessions. The master deletes one that this peer leaves behind.

const WARM_UP = 2;
/** A round stops sending after this, with the packets that it has. */
const ROUND_MS = 60_000;
const MEASUREMENTS_PER_COMMAND = 128;

export interface ProfileRequest {
  readonly chain: string;
  /** The handlers run with the parameters of this session. */
  readonly session: string | undefined;
  readonly packet: Packet;
  readonly count: number;
  readonly signal: AbortSignal;
}

/** Without bounds and with one replica each. Pins of machines stay; every variant is measured. */
const unconstrained = (chain: ChainRecord): ChainRecord => ({
  ...chain,
  spec: {
    ...chain.spec,
    rate: 0,
    latencyMs: 0,
    handlers: chain.spec.handlers.map((one) => ({ ...one, pin: one.pin.node ? { node: one.pin.node } : {} })),
  },
});

type RoundResult =
  | { readonly ok: true; readonly spans: readonly Span[] }
  | { readonly ok: false; readonly handler: string | undefined; readonly message: string };

async function runRound(
  runtime: ChainRuntime,
  { spec }: ChainRecord,
  plan: Plan,
  request: ProfileRequest,
): Promise<RoundResult> {
  const { driver, clock, random } = runtime.ctx;
  const { chain, packet, count, signal } = request;
  const session = `prof${Buffer.from(random.bytes(2)).toString('hex')}`;
  const expiresAt = wallMs(Math.round(clock.wall() + spec.startTimeoutMs + 2 * ROUND_MS));
  await runtime.commit(
    startSessionCommand,
    { chain, session, plan, expiresAt, ...sessionValues(driver.peer.state(), request) },
    chain,
  );
  try {
    while (!chainStatus(driver.clusterView(), chain, session).ready) {
      const record = sessionOf(driver.peer.state(), chain, session);
      if (record === undefined || !isActive(record))
        return {
          ok: false,
          handler: record && startFailureOf(record)?.handler,
          message: record?.message || 'it was stopped',
        };
      await delay(50, undefined, { signal });
    }
    const samples: (readonly Span[])[] = [];
    for (const end = clock.mono() + ROUND_MS; samples.length < WARM_UP + count && clock.mono() < end;) {
      signal.throwIfAborted();
      const outcome = await runtime.dataPlane.entry(chain, session).submit(packet);
      if (outcome.status !== 'ok') return { ok: false, handler: outcome.handler, message: outcome.error };
      samples.push(outcome.spans);
    }
    return { ok: true, spans: samples.slice(Math.min(WARM_UP, samples.length - 1)).flat() };
  } finally {
    await runtime.commit(deleteSessionCommand, { chain, session, force: true }, chain).catch(() => {});
  }
}

export async function* profile(runtime: ChainRuntime, request: ProfileRequest): AsyncGenerator<ProfileEvent> {
  const { ctx } = runtime;
  const { peer } = ctx.driver;
  const chain = unconstrained(findChain(peer.state(), request.chain));
  const input = planInput(ctx.driver.clusterView(), chain, sessionValues(peer.state(), request));
  const { plan, problem } = await runtime.planner.call('plan', input, request.signal);
  if (!plan?.meetsBounds) throw new TaskOrgError('refused', `chain ${request.chain} cannot be profiled: ${problem}`);
  yield { progress: 'Measuring links' };
  await Promise.all([measureLinks(ctx), askPeers(peer, ctx.transport, METHODS.measureLinks, '', 30_000)]);
  const open = new Set(profileTargets(input));
  const broken = new Set<string>();
  const measured: (Measurement & ProfileRow)[] = [];
  while (open.size > 0) {
    const round = await runtime.planner.call('nextRound', [input, open, broken], request.signal);
    if (round === undefined) break;
    const targets = round.targets.filter((target) => open.has(target));
    yield { progress: `Measuring ${targets.join(', ')}` };
    const result = await runRound(runtime, chain, round.plan, request);
    request.signal.throwIfAborted();
    if (!result.ok) {
      // The failed handler's combination is given up, and the others get another round.
      const target = round.targets[round.plan.choices.findIndex(({ handler }) => handler === result.handler)];
      if (target === undefined) throw new TaskOrgError('runtime_failed', result.message);
      open.delete(target);
      broken.add(target);
      yield { warning: `${target} was not measured: ${result.message}` };
      continue;
    }
    for (const [h, choice] of round.plan.choices.entries()) {
      const own = result.spans.filter(({ handler }) => handler === choice.handler);
      const machine = input.machines.find(({ id }) => id === choice.node);
      const variant = variantOf(chain.spec, choice);
      if (!open.delete(round.targets[h] ?? '') || !machine || !variant) continue;
      const median = (of: (span: Span) => number) => quantile(own.map(of), 0.5);
      measured.push({
        ...{ handler: choice.handler, variant: variant.name, nodeType: machine.nodeType, node: machine.name },
        digest: variantDigest(variant),
        ms: Math.round(median(({ start, end }) => end - start) * 100) / 100,
        inputBytes: median(({ inputBytes }) => inputBytes),
        outputBytes: chain.spec.handlers[h]?.isSource
          ? request.packet.body.length
          : median(({ outputBytes }) => outputBytes),
      });
    }
  }
  if (open.size > 0)
    yield { warning: `not measured, because the whole chain cannot run with them: ${[...open].join(', ')}` };
  if (measured.length === 0)
    throw new TaskOrgError('refused', 'nothing was measured; check the sample and the handlers');
  for (let i = 0; i < measured.length; i += MEASUREMENTS_PER_COMMAND) {
    const part = measured.slice(i, i + MEASUREMENTS_PER_COMMAND).map(({ node: _, ...one }) => one);
    await runtime.commit(recordMeasurements, { chain: request.chain, measured: part }, request.chain);
  }
  yield { measured: measured.map(({ digest: _, inputBytes: __, ...row }) => row) };
}
