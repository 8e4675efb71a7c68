import { expect, it } from 'vitest';
import { apiTokens, createToken, putUser, removeUser } from '#features/cluster/api-access/core.ts';
import type { Role } from '#features/cluster/api-access/model.ts';
import { Passwords } from '#features/cluster/api-access/passwords.ts';
import { START } from '#test/core/state/fixtures.ts';
import { Bed } from '#test/features/compute/jobs/bed.ts';

const password = await new Passwords().hash('a long password');
const ALL = ['ci', 'made-by-ci', 'other'];

/** The admin `ann` has created the token `ci`, and with that another. */
function cluster(version: number) {
  const bed = new Bed([1], {}, version);
  let count = 0;
  const nextId = (): string => `${++count}`.padStart(16, '0');
  let stamp: string | undefined;
  const setRole = (role: Role): void => {
    const user = { name: 'ann', role, password, createdAt: START, stamp: nextId() };
    expect(bed.command(putUser, { user, ...(stamp && { replaces: stamp }) }).ok).toBe(true);
    stamp = user.stamp;
  };
  setRole('admin');
  for (const [name, createdBy] of Object.entries({ ci: 'ann', 'made-by-ci': 'ci', other: 'bob' })) {
    const token = { id: nextId(), hash: '0'.repeat(64), name, createdBy, createdAt: START, expiresAt: null };
    expect(bed.command(createToken, { ...token, kind: 'token', role: 'admin' }).ok).toBe(true);
  }
  const tokens = (): string[] => Array.from(apiTokens.all(bed.state).values(), ({ name }) => name);
  return { bed, setRole, tokens };
}

it.each([
  [15, ['other']],
  // The replay of an older log must reach the records that its cluster had.
  [14, ALL],
])("the tokens that are left after a user's removal, at version %i", (version, left) => {
  const { bed, tokens } = cluster(version);
  bed.command(removeUser, { name: 'ann' });
  expect(tokens()).toEqual(left);
});

it("a lower role revokes a user's tokens, and a new password does not", () => {
  const { setRole, tokens } = cluster(15);
  setRole('admin');
  expect(tokens()).toEqual(ALL);
  setRole('operator');
  expect(tokens()).toEqual(['other']);
});
