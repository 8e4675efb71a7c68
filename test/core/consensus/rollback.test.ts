import { expect, test } from 'vitest';
import { nodeId } from '#model/ids.ts';
import { Rig } from './rig.ts';

const B = nodeId('B');

/** A leader whose follower B has acknowledged entry 3, and has been sent another append since. */
function acknowledged(): { rig: Rig; earlierRound: number } {
  const rig = new Rig().lead();
  rig.propose(1, 2);
  rig.flush();
  const earlierRound = rig.round;
  rig.ack('B', 3);
  rig.propose(3);
  return { rig, earlierRound };
}
const appendsToB = (rig: Rig) => rig.sent('append').flatMap(({ to, message }) => (to === B ? [message] : []));

test('a rejection below the match index resets it, and the follower is told until it has caught up', () => {
  const { rig } = acknowledged();
  rig.ack('B', 1, { ok: false, hintTerm: 1 });
  expect(rig.core.view().match.get(B)).toBe(0);
  const [append] = appendsToB(rig);
  expect(append).toMatchObject({ prevIndex: 1, rolledBack: true });
  rig.ack('B', 4);
  rig.propose(4);
  expect(appendsToB(rig).map((message) => message.rolledBack)).toEqual([undefined]);
});

test('a rejection that an acknowledgement has overtaken is no rollback', () => {
  const { rig, earlierRound } = acknowledged();
  rig.ack('B', 1, { ok: false, hintTerm: 1, round: earlierRound });
  expect(rig.core.view().match.get(B)).toBe(3);
});

test('a follower that is told gives up its vote on disk before it answers', () => {
  const rig = new Rig({ term: 1, log: [1] });
  rig.append('B', 1, 1, 1, [], { rolledBack: true });
  expect(rig.get('persist')).toMatchObject([{ ops: [{ type: 'hard-state', forgotten: true }] }]);
  expect(rig.sent('append-reply')).toMatchObject([{ afterPersist: true, message: { mayVote: false } }]);
  rig.do({ type: 'leader-lost' });
  rig.voteRequest('C', 2, 9, 1);
  expect(rig.sent('vote-reply')).toMatchObject([{ message: { granted: false } }]);
});
