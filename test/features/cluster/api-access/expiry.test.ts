import { expect, it } from 'vitest';
import { apiAccessCore, apiTokens, createToken } from '#features/cluster/api-access/core.ts';
import { ACCESS_LIMITS } from '#features/cluster/api-access/model.ts';
import { monoMs, wallMs } from '#model/ids.ts';
import { HOUR, START } from '#test/core/state/fixtures.ts';
import { Bed } from '#test/features/compute/jobs/bed.ts';

const DAY = 24 * HOUR;

/** A token, a session and an invitation that expire in 30 days, and a master that has run for an hour. */
function cluster(version = 13) {
  const bed = new Bed([1, 1], {}, version);
  const step = apiAccessCore.controllers?.[0]?.create();
  let count = 0;
  const issue = (name: string, kind: 'token' | 'session') => {
    const [id, createdAt] = [`${++count}`.padStart(16, '0'), START + bed.now + bed.clockErrorMs];
    const dates = { createdAt, expiresAt: createdAt + 30 * DAY };
    expect(
      bed.command(createToken, { id, hash: '0'.repeat(64), name, kind, role: 'viewer', createdBy: 'root', ...dates })
        .ok,
    ).toBe(true);
  };
  const invite = (id: string) => {
    const expiresAt = wallMs(START + bed.now + bed.clockErrorMs + 30 * DAY);
    expect(
      bed.run({ type: 'invitation.add', invitation: { id, keyHash: '0', expiresAt, usesLeft: 1 } } as never).ok,
    ).toBe(true);
  };
  const keptAfter = (ms: number): string[] => {
    bed.now += ms;
    for (const command of step?.(bed.context, monoMs(bed.now)).commands ?? []) bed.run(command);
    return [
      ...apiTokens
        .all(bed.state)
        .values()
        .map(({ name }) => name),
      ...bed.state.invitations.keys(),
    ];
  };
  issue('ci', 'token');
  issue('owner', 'session');
  invite('join');
  for (const ms of [0, HOUR]) keptAfter(ms);
  const reportClock = (isWrong: boolean) =>
    Object.assign(bed.facts.get('n2') ?? {}, { faults: isWrong ? [{ kind: 'clock' }] : [] });
  return { bed, issue, invite, keptAfter, reportClock };
}
const ALL = ['ci', 'owner', 'join'];

it.each([
  [13, ['ci', 'owner', 'guest', 'join', 'late']],
  // The replay of an older log must reach the records that its cluster had.
  [12, ['guest', 'late']],
])('a sign-in and an invitation at a machine whose clock is ahead, at version %i', (version, kept) => {
  const { bed, issue, invite, keptAfter } = cluster(version);
  bed.clockErrorMs = 100 * DAY;
  issue('guest', 'session');
  invite('late');
  bed.clockErrorMs = 0;
  expect(keptAfter(HOUR)).toEqual(kept);
});

it('the master deletes credentials a day after they have expired', () => {
  const { keptAfter } = cluster();
  expect([keptAfter(31 * DAY - 2 * HOUR), keptAfter(HOUR)]).toEqual([ALL, []]);
});

it.each([100 * DAY, -100 * DAY, -START])(
  'a master whose clock is wrong by %i ms deletes nothing, nor after it has jumped back',
  (errorMs) => {
    const { bed, keptAfter, reportClock } = cluster();
    bed.clockErrorMs = errorMs;
    expect(keptAfter(60_000)).toEqual(ALL);
    reportClock(true);
    expect([keptAfter(60_000), keptAfter(7 * DAY)]).toEqual([ALL, ALL]);
    bed.clockErrorMs = 0;
    reportClock(false);
    expect([keptAfter(60_000), keptAfter(7 * DAY), keptAfter(30 * DAY)]).toEqual([ALL, ALL, []]);
  },
);

it('expired tokens do not pile up while the master deletes none', () => {
  const { bed, issue } = cluster();
  for (let i = 0; i < ACCESS_LIMITS.tokens + 10; i++) {
    bed.now += 31 * DAY;
    issue('ci', 'token');
  }
  const kept = [...apiTokens.all(bed.state).values()].filter(({ kind }) => kind === 'token');
  expect(kept).toHaveLength(ACCESS_LIMITS.tokens + 1);
});
