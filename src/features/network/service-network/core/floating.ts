import type { SlotRecord } from '#model/records.ts';

/** The kernel removes an expired address up to 1.1 s late. */
export const KERNEL_DELAY_MS = 1100;
/** Time allowed for running `ip`. Under a short lease it adds to every failover. */
const COMMAND_MS = { ordinary: 400, short: 100 };
const MAX_LIFETIME_S = 60;
/** Of a generation that has recorded none, and the most that any has. */
const LONGEST_EXTENSION_MS = 1800;

/** How long the address of a generation, or of an unknown one, may outlast its lease. Whole seconds do not fit into a short lease. */
export const extensionMsOf = (slot: SlotRecord | undefined): number =>
  slot !== undefined && slot.shortLeaseMs === undefined ? 0 : (slot?.addressExtensionMs ?? LONGEST_EXTENSION_MS);

/** From the assignment. `predecessor`: undefined if it is not known. One clock may be slow and the other fast. */
export const successorWaitMs = (predecessor: SlotRecord | undefined, clockRateError: number): number =>
  Math.ceil((extensionMsOf(predecessor) * (1 + clockRateError)) / (1 - clockRateError));

/** The `valid_lft`, in seconds, with which an address is gone before `deadline`. 0: too late to hold it. */
export function addressLifetime(deadline: number, now: number, isShort = false): number {
  const leftMs = deadline - now - KERNEL_DELAY_MS - COMMAND_MS[isShort ? 'short' : 'ordinary'];
  return Math.max(0, Math.min(MAX_LIFETIME_S, Math.floor(leftMs / 1000)));
}

/** Starts the problem that a machine publishes about an address, in every release. */
export const addressProblemPrefix = (address: string): string => `address ${address}: `;
