import type { NodeId } from '#model/ids.ts';
import { type CheckResult, CLOCK_FAULT, CLOCK_TOLERANCE_MS } from '#model/machine-faults.ts';
import type { MachineCheck } from '#ports/machine-check.ts';
import type { FeatureContext } from '#features/context.ts';

/** Answered with the wall clock in milliseconds, as decimal text. */
export const METHOD_CLOCK = 'clock.read';

const PEERS_ASKED = 4;
const TIMEOUT_MS = 5000;
const UNITS = [
  ['day', 86_400_000],
  ['hour', 3_600_000],
  ['minute', 60_000],
] as const;

export interface ClockSample {
  /** On this machine's wall clock. */
  readonly askedAt: number;
  readonly roundTripMs: number;
  readonly answer: number;
}

/** The least that this clock is ahead by; negative if it is behind. The other was read at some time during the round trip. */
const aheadMs = ({ askedAt, roundTripMs, answer }: ClockSample): number =>
  Math.max(0, askedAt - answer) + Math.min(0, askedAt + roundTripMs - answer);

/** Rounded, because every change of the text is sent to all peers. */
function roughly(ms: number): string {
  const [unit, unitMs] = UNITS.find(([, length]) => ms >= 0.9 * length) ?? UNITS[2];
  const count = Math.round(ms / unitMs);
  return `about ${count} ${unit}${count === 1 ? '' : 's'}`;
}

/** Of two middle values the smaller counts, so one wrong clock among three is not blamed on the others. */
export function judgeClock(samples: readonly ClockSample[]): CheckResult {
  const offsets = samples.map(aheadMs).sort((a, b) => Math.abs(a) - Math.abs(b));
  const median = offsets[Math.floor((offsets.length - 1) / 2)];
  if (median === undefined) return 'unknown';
  if (Math.abs(median) <= CLOCK_TOLERANCE_MS) return 'healthy';
  const isPair = offsets.length === 1;
  return {
    affects: [],
    cause: `its clock is ${roughly(Math.abs(median))} ${median > 0 ? 'ahead of' : 'behind'} ${isPair ? "the other machine's" : "the other machines'"}, which upsets tokens, certificates and schedules`,
    remedy: `run timedatectl set-ntp true on ${isPair ? 'both machines' : 'it'}`,
  };
}

export function clockCheck({ driver: { peer }, transport, clock }: FeatureContext): MachineCheck {
  async function ask(node: NodeId, signal: AbortSignal): Promise<ClockSample[]> {
    const [askedAt, began] = [clock.wall(), clock.mono()];
    const bytes = await transport
      .request(node, METHOD_CLOCK, new Uint8Array(), { timeoutMs: TIMEOUT_MS, signal })
      .catch(() => undefined);
    const text = new TextDecoder().decode(bytes);
    return /^\d{1,15}$/.test(text) ? [{ askedAt, roundTripMs: clock.mono() - began, answer: Number(text) }] : [];
  }
  return {
    kind: CLOCK_FAULT,
    everyMs: 20_000,
    // NTP gets the time to correct a machine that has just booted.
    raiseAfterMs: 40_000,
    run: async (signal) => {
      const ids = [...peer.state().peers.keys()].sort();
      const at = ids.indexOf(peer.self);
      const asked = [...ids.slice(at + 1), ...ids.slice(0, at)]
        .filter((id) => peer.members().get(id)?.status === 'alive')
        .slice(0, PEERS_ASKED);
      if (ids.length === 1) return 'healthy';
      const samples = (await Promise.all(asked.map((id) => ask(id, signal)))).flat();
      return samples.length > asked.length / 2 ? judgeClock(samples) : 'unknown';
    },
  };
}
