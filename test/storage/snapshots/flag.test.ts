import { expect, it } from 'vitest';
import { newFlag, raise } from '#storage/snapshots/flag.ts';

it.each(['aborted', 'pauseOver'] as const)(
  'raising the flag as %s wakes a worker that waits for its rate',
  async (why) => {
    const flag = newFlag();
    const { value } = Atomics.waitAsync(flag, 0, Atomics.load(flag, 0), 5000);
    raise(flag, why);
    expect(await value).toBe('ok');
  },
);
