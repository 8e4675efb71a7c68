import type { NodeId } from './ids.ts';

// Faults of a machine that is alive. Its own peer finds them and publishes them in its facts. See docs/machine-faults.md.

export const FAULT_LIMITS = { perMachine: 16, kindLength: 64, textLength: 512, unreachable: 16, stacks: 32 } as const;

/**
 * What a fault breaks.
 * - `service-network`: traffic between its containers and those of other machines, ingress ports included.
 * - `published-ports`: traffic from outside to its containers' host ports, which the engine publishes. A floating address needs none.
 * - `storage`: writes to its disk.
 */
export const FAULT_IMPACTS = ['service-network', 'published-ports', 'storage'] as const;
export type FaultImpact = (typeof FAULT_IMPACTS)[number];

/** Kinds of faults that break nothing, but delay every task of the machine. */
export const DELAY_FAULTS = { disk: 'disk-slow', peer: 'peer-starved' } as const;
export const isDelayFault = (kind: string): boolean => kind === DELAY_FAULTS.disk || kind === DELAY_FAULTS.peer;

/** Kinds of faults about what an adoption has left under Docker, and about a project's folder. Their remedy is a command. */
export const ORIGINAL_FAULTS = {
  containers: 'original-containers',
  files: 'original-files',
  edits: 'bind-edits',
  folders: 'original-folders',
} as const;
export const isAboutOriginals = ({ kind }: { readonly kind: string }): boolean =>
  Object.values<string>(ORIGINAL_FAULTS).includes(kind);

export const VOLUME_SERVER_FAULT = 'volume-server';
export const CLOCK_FAULT = 'clock';
/** Clocks that differ by no more than this agree. */
export const CLOCK_TOLERANCE_MS = 30_000;

export interface MachineFault {
  /** The check that found it, such as `tunnel`. Unique on a machine. */
  readonly kind: string;
  /** Empty: it is only reported. */
  readonly affects: readonly FaultImpact[];
  /** A clause that can follow the machine's name and a colon. Every change is sent to all peers, so leave out changing figures. */
  readonly cause: string;
  readonly remedy: string;
  /** Machines that it does not reach through the service network. Both ends then prefer other replicas. */
  readonly unreachable?: readonly NodeId[];
  /** Of a fault about originals: the stacks that it concerns, each of which gets an alert. Since version 12. */
  readonly stacks?: readonly string[];
  /** Its check passes again, but not yet for long enough to clear it. */
  readonly recovering?: true;
}

/** `unknown`: the check could not tell, for instance because it timed out. That neither raises nor clears a fault. */
export type CheckResult = 'healthy' | 'unknown' | Omit<MachineFault, 'kind' | 'recovering'>;

export const describeFault = ({ cause, remedy, recovering }: Omit<MachineFault, 'kind' | 'affects'>): string =>
  recovering ? `recovering (was: ${cause})` : `${cause}; ${remedy}`;

export const isAffected = (
  facts: { readonly faults?: readonly MachineFault[] } | undefined,
  impact: FaultImpact,
): boolean => facts?.faults?.some(({ affects }) => affects.includes(impact)) === true;
