/** The clocks of the machines that back up and that export may differ by this much. */
const CLOCK_SKEW_MS = 60_000;

/** For each of `goodAt`, the newest snapshot that is not later, by either clock. `snapshots` are newest first. */
export const heldSnapshots = <T extends { readonly about: { readonly at: number } }>(
  snapshots: readonly T[],
  goodAt: readonly number[] = [],
): T[] =>
  goodAt.flatMap((at) => [at, at - CLOCK_SKEW_MS]).flatMap((at) => snapshots.find(({ about }) => about.at <= at) ?? []);
