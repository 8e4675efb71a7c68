/** The kernel removes an expired address up to 1.1 s late. */
export const KERNEL_DELAY_MS = 1100;
/** Time allowed for running `ip`. */
const COMMAND_MS = 400;
const MAX_LIFETIME_S = 60;

/** The `valid_lft`, in seconds, with which an address is gone before its lease ends. 0: too late to hold it. */
export const addressLifetime = (deadline: number, now: number): number =>
  Math.max(0, Math.min(MAX_LIFETIME_S, Math.floor((deadline - now - KERNEL_DELAY_MS - COMMAND_MS) / 1000)));
