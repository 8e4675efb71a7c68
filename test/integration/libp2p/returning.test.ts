import { randomBytes } from 'node:crypto';
import { afterEach, describe, expect, test } from 'vitest';
import type { NodeId } from '#model/ids.ts';
import type { TransportHandlers } from '#ports/transport.ts';
import { introduce, never, Rig, type TestPeer } from './harness.ts';

describe('a peer that missed rotations', () => {
  let rig = new Rig();
  afterEach(async () => {
    await rig.stop();
    rig = new Rig();
  });
  const secrets = Array.from({ length: 13 }, () => randomBytes(32));
  const rotated = (rotations: number): Promise<TestPeer> => {
    const [current = randomBytes(32), ...previous] = secrets.slice(0, rotations + 1).reverse();
    return rig.peer({ secrets: { current, previous: previous.slice(0, 3) } });
  };
  const dial = (from: TestPeer, to: TestPeer): Promise<void> => from.transport.dial(to.transport.self, never);

  /** Gives `peer` records at `index` that name `members`. Returns the peers that tell it that it was removed. */
  function records(peer: TestPeer, index: number, members: TestPeer[], epoch = 'e'): NodeId[] {
    const struckBy: NodeId[] = [];
    const known = members.map(({ transport }) => ({ id: transport.self, addresses: transport.addresses() }));
    peer.transport.setPeers(known);
    const handlers: Partial<TransportHandlers> = {
      memberList: () => ({ position: { epoch, index }, has: (id) => known.some((one) => one.id === id) }),
      onStruck: (by) => void struckBy.push(by),
    };
    Object.assign(peer.recorder, handlers);
    return struckBy;
  }

  /** A failed dial is known only after its timeout, so this waits for the refusal at both ends. */
  async function expectRefused(from: TestPeer, to: TestPeer): Promise<void> {
    dial(from, to).catch(() => {});
    for (const { transport } of [from, to]) await expect.poll(() => transport.counters().refused_not_admitted).toBe(1);
    expect([from.recorder.count('connected'), to.recorder.count('connected')]).toEqual([0, 0]);
  }

  test.each(['dials', 'is dialled'])('comes back after 12 when it %s', async (direction) => {
    const [stale, member] = [await rotated(0), await rotated(12)];
    records(stale, 10, [member]);
    records(member, 500, [stale]);
    await (direction === 'dials' ? dial(stale, member) : dial(member, stale));
    await expect.poll(() => stale.transport.connected()).toEqual([member.transport.self]);
  });

  test.each([0, 8, 11, 12])('is told that it was removed, with the secret of rotation %i', async (rotations) => {
    const [removed, member] = [await rotated(rotations), await rotated(12)];
    const struckBy = records(removed, 10, [member]);
    records(member, 500, []);
    await expectRefused(removed, member);
    expect(struckBy).toEqual([member.transport.self]);
  });

  test('stays out after its removal, whatever position it claims', async () => {
    const [removed, member] = [await rotated(0), await rotated(12)];
    records(removed, 9999, [member]);
    records(member, 500, []);
    await expectRefused(removed, member);
  });

  test.each(['dials', 'is dialled'])('stays out when it %s and a stale member vouched for it', async (direction) => {
    const [removed, member] = [await rotated(0), await rotated(12)];
    records(removed, 10, [member]);
    records(member, 500, []);
    introduce(removed, member);
    await (direction === 'dials' ? expectRefused(removed, member) : expectRefused(member, removed));
  });

  test.each([
    ['later records', 500, 'e'],
    ['records of another epoch', 5, 'f'],
  ])('never tells a newer member with %s that it was removed', async (_what, index, epoch) => {
    const [stale, newer] = [await rotated(0), await rotated(12)];
    records(stale, 10, []);
    const struckBy = records(newer, index, [stale], epoch);
    await expectRefused(newer, stale);
    expect(struckBy).toEqual([]);
    // A voter vouches for it.
    introduce(stale, newer);
    await dial(stale, newer);
  });
});
