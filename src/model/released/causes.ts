import type { Hold, LiveFindings } from '../backup-checks.ts';
import type { EndCause, IdleCause, MoveCause, ReplicaCause } from '../cause.ts';
import type { NodeId } from '../ids.ts';
import type { PeerRecord } from '../records.ts';

// Before records version 10 a text stood for a cause. These texts are frozen: they are in stored records.
// Each reader takes the recorded cause if there is one.

const UNRENEWED = ' has stopped renewing the lease, and may not reach the master';
const LEASE_RELEASED = ' gave it up, proven dead';
export const IDLE_TEXTS = { new: 'new', retired: 'no machine needs this replica' } as const;

/** Of a closed slot or of an assignment. */
export function moveCauseOf(
  { cause, reason }: { readonly cause?: MoveCause; readonly reason: string },
  peers: ReadonlyMap<NodeId, Pick<PeerRecord, 'name'>>,
): MoveCause | undefined {
  if (cause !== undefined) return cause;
  const [, machine = '', fault] = /^(.{0,128}?) has a fault \(([^)]{1,128})\): /.exec(reason) ?? [];
  if (fault !== undefined) {
    const [node = machine] = [...peers].find(([, { name }]) => name === machine) ?? [];
    return { kind: 'fault', fault, node };
  }
  if (reason.endsWith(UNRENEWED)) return { kind: 'unrenewed' };
  return reason.endsWith(LEASE_RELEASED) ? { kind: 'lease-released' } : undefined;
}

type IdleSlot = { readonly cause?: IdleCause } & ({ readonly reason: string } | { readonly error: string });

/** Of a pending or a finished slot. */
export const isIdleBecause = (state: IdleSlot, kind: IdleCause['kind']): boolean =>
  state.cause ? state.cause.kind === kind : ('reason' in state ? state.reason : state.error) === IDLE_TEXTS[kind];

/** The `reason` of a verdict, which released clients read at any cluster version. */
export const endText = (cause: EndCause): string =>
  cause.kind === 'failed' ? `failed with exit code ${cause.exitCode ?? 'unknown'}` : cause.kind;

/** Of the verdict on a removed task. Undefined: somebody removed it. */
export function endCauseOf({
  cause,
  reason,
}: {
  readonly cause?: EndCause;
  readonly reason: string;
}): EndCause | undefined {
  if (cause !== undefined) return cause;
  if (reason === 'finished' || reason === 'stopped') return { kind: reason };
  const code = /^failed with exit code (-?\d+|unknown)$/.exec(reason)?.[1];
  return code === undefined ? undefined : { kind: 'failed', exitCode: code === 'unknown' ? null : Number(code) };
}

/** From the engine, the process runtime and the scheduler. */
const PORT_IN_USE = [
  /:(\d+)(?::[\d.]+:\d+)?(?:\/\w+)?(?:: bind)?: address already in use/,
  /:(\d+) failed: port is already allocated/,
  /port (\d+) is in use on this machine/,
  /the port (\d+\/\w+(?: or \d+\/\w+)*) taken/,
  /its port (\d+\/\w+(?:, \d+\/\w+)*) is taken/,
];

/** Of a replica's facts, or of a slot as the API shows it. */
export function replicaCauseOf({
  cause,
  error,
}: {
  readonly cause?: ReplicaCause;
  readonly error: string;
}): ReplicaCause | undefined {
  if (cause !== undefined) return cause;
  if (error.startsWith('unhealthy')) return { kind: 'unhealthy' };
  if (error.startsWith('frozen: ')) return { kind: 'frozen' };
  const ports = PORT_IN_USE.map((pattern) => pattern.exec(error)?.[1]).find((found) => found !== undefined);
  if (ports !== undefined) return { kind: 'port-in-use', ports: ports.split(/ or |, /) };
  const [, task, obstacle] = /^waits for (\S+) to (?:start|be healthy|complete)(, but it )?/.exec(error) ?? [];
  if (task !== undefined) return { kind: 'dependency', task, isBlocked: obstacle !== undefined };
  if (/cannot pull|has the image/.test(error)) return { kind: 'image-missing' };
  return /\b(pulling|fetching|loading) image\b/.test(error) ? { kind: 'image-transfer' } : undefined;
}

/** What a hold records of a failed comparison. */
export const damageOf = (check: LiveFindings): NonNullable<Hold['damage']> => ({
  first: check.examples[0] ?? '',
  count: check.missing + check.different + check.unreadable,
});

export const mismatchText = ({ first, count }: NonNullable<Hold['damage']>): string =>
  `it differs from the volume: ${first}${count > 1 ? `, and ${count - 1} more` : ''}`;

/** Whether a backup is held because of the damage that this comparison found. */
export function isHeldFor(hold: Hold | undefined, check: LiveFindings): boolean {
  const found = damageOf(check);
  if (hold?.damage === undefined) return hold?.reason === mismatchText(found);
  return hold.damage.first === found.first && hold.damage.count === found.count;
}

/** Of a chain's session or packet. The variant is named only if it did not start. */
export function failedHandlerIn(message: string): { handler: string | undefined; variant: string | undefined } {
  const [, handler, variant] = /^handler (\S+) (?:on |\((\S+)\) did not start)/.exec(message) ?? [];
  return { handler, variant };
}
