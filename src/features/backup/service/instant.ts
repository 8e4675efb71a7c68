import type { Instant } from '../../../ports/data-trees.ts';

/** Not from the agent's `Clock`, which may be offset from the times that files get. */
export const instantNow = (): Instant => ({ wall: Date.now(), mono: Number(process.hrtime.bigint()) / 1e6 });
