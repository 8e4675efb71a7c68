import { type Static, type TSchema, Type } from 'typebox';
import { inParallel } from '#driver/in-parallel.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import { hashText, rendezvousScore } from '#model/rendezvous.ts';
import { isThere } from '#services/api/task-data.ts';
import type { FeatureContext } from '#features/context.ts';
import { mergeSamples } from './core.ts';
import { RESOLUTIONS, Sample, Samples, Selection } from './model.ts';
import type { TelemetryStore } from './store.ts';

const METHOD_COPY = 'telemetry.copy';
export const METHOD_READ = 'telemetry.read';
const TIMEOUT_MS = 3000;
/** What a new holder of the second copy starts with: ten minutes at the default interval. */
const RECENT_SAMPLES = 240;
const COPY_CANDIDATES = 3;
const PARALLEL_READS = 16;

const encode = (value: unknown): Uint8Array => new TextEncoder().encode(JSON.stringify(value));
function decoder<S extends TSchema>(schema: S): (bytes: Uint8Array) => Static<S> {
  const check = checker(schema);
  return (bytes) => {
    const value: unknown = JSON.parse(new TextDecoder().decode(bytes));
    if (!check(value).ok) throw new TaskOrgError('invalid_input', 'malformed telemetry message');
    return value as Static<S>;
  };
}
const decodeCopy = decoder(Type.Array(Sample, { maxItems: RECENT_SAMPLES }));
const decodeSelection = decoder(Selection);
const decodeSamples = decoder(Samples);

/** Sends the second copy, and gathers answers from all peers. */
export class TelemetryExchange {
  readonly #ctx: FeatureContext;
  readonly #store: TelemetryStore;
  #recent: readonly Sample[] = [];
  #holder: NodeId | undefined;

  constructor(ctx: FeatureContext, store: TelemetryStore) {
    this.#ctx = ctx;
    this.#store = store;
  }

  onRequest(method: string, payload: Uint8Array, from: NodeId): Promise<Uint8Array> | undefined {
    const now = this.#ctx.clock.wall();
    if (method === METHOD_READ) return this.#store.read(decodeSelection(payload), now).then(encode);
    if (method !== METHOD_COPY || !this.#ctx.settings.telemetry.enabled) return undefined;
    // Samples from the far future would never expire.
    this.#store.add(
      decodeCopy(payload).filter(({ nodeId, at }) => nodeId === from && at < now + RESOLUTIONS['1m'].keepMs),
    );
    return Promise.resolve(new Uint8Array(0));
  }

  async copy(samples: readonly Sample[]): Promise<void> {
    const { transport, driver } = this.#ctx;
    this.#recent = [...this.#recent, ...samples].slice(-RECENT_SAMPLES);
    const holder = this.#holder;
    this.#holder = undefined;
    const score = (id: NodeId) => (id === holder ? 2 ** 32 : rendezvousScore(hashText(id), hashText(transport.self)));
    const candidates = transport
      .connected()
      .filter(isThere(driver.peer))
      .sort((a, b) => score(b) - score(a));
    for (const id of candidates.slice(0, COPY_CANDIDATES))
      try {
        await transport.request(id, METHOD_COPY, encode(id === holder ? samples : this.#recent), {
          timeoutMs: TIMEOUT_MS,
        });
        this.#holder = id;
        return;
      } catch {
        // Try the next one.
      }
  }

  /** Packet records are too large to be sent again to a new holder, so they get one try. */
  copyPackets(sample: Sample): void {
    if (this.#holder !== undefined)
      this.#ctx.transport
        .request(this.#holder, METHOD_COPY, encode([sample]), { timeoutMs: TIMEOUT_MS })
        .catch(() => {});
  }

  /** Copies are read for live machines too: they hold the seconds before a power cut. */
  async query(selection: Selection): Promise<Samples & { unreachable: NodeId[] }> {
    const queue = [...this.#ctx.driver.peer.state().peers.keys()].reverse();
    const unreachable: NodeId[] = [];
    let merged: Samples = { samples: [], truncated: false };
    await inParallel(queue, PARALLEL_READS, async (id) => {
      const answer = await this.#read(id, selection).catch(() => undefined);
      if (answer) merged = mergeSamples(merged, answer, id, selection.limit);
      else unreachable.push(id);
    });
    return { ...merged, unreachable };
  }

  async #read(id: NodeId, selection: Selection): Promise<Samples | undefined> {
    const { transport, driver, clock } = this.#ctx;
    if (id === transport.self) return this.#store.read(selection, clock.wall());
    if (!isThere(driver.peer)(id)) return undefined;
    if (!transport.connected().includes(id)) await transport.dial(id, AbortSignal.timeout(TIMEOUT_MS));
    return decodeSamples(await transport.request(id, METHOD_READ, encode(selection), { timeoutMs: TIMEOUT_MS }));
  }
}
