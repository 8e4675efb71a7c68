// When stacks are back, for `what-if` and `status`. A stack is back when its slowest task is.

export interface StackTime {
  /** Of the stack, or of a task that has none. */
  readonly name: string;
  readonly ms: number;
}

export const inSeconds = (ms: number): string => `${Math.max(1, Math.round(ms / 1000))} s`;

/** The soonest first. */
export function stackTimes(tasks: readonly StackTime[]): StackTime[] {
  return [...Map.groupBy(tasks, ({ name }) => name)]
    .map(([name, all]) => ({ name, ms: Math.max(...all.map(({ ms }) => ms)) }))
    .sort((a, b) => a.ms - b.ms || a.name.localeCompare(b.name));
}

/** Beyond `most` entries, it names the first ones and the last. */
export function listStackTimes(times: readonly StackTime[], most = Number.POSITIVE_INFINITY): string {
  const words = times.map(({ name, ms }) => `${name} in ${inSeconds(ms)}`);
  if (words.length > most) words.splice(most - 1, words.length - most, `${words.length - most} more`);
  return words.join(', ');
}
