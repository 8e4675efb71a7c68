import { expect, it } from 'vitest';
import { createRemoteData } from '#features/data/backup/service/remote-data.ts';
import { dataSetOf } from '#model/backups.ts';
import { encodeCbor } from '#model/cbor.ts';
import { START, submit } from '#test/core/state/fixtures.ts';
import { N1, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

const SET = dataSetOf('db', 0);
const UNKNOWN = { error: expect.stringContaining('its last writes may be in no backup') };

/** The status of the stopped, unreplicated task `db`, whose machine needs `answerMs` for an answer. */
async function statusOf({ answerMs = Infinity, isDead = false, isShared = false }) {
  const { driver, run, task } = replicatedCluster({ inSync: null, dead: isDead ? [N1] : [] });
  if (isShared) run(submit('worker', { runtime: 'process', onPartition: 'stop', group: 'db' }));
  Object.assign(task('db'), { desired: 'stopped' });
  const request = async (_node: unknown, _method: unknown, _payload: unknown, { timeoutMs }: { timeoutMs: number }) => {
    if (timeoutMs < answerMs) throw new Error('timeout');
    return encodeCbor([{ set: SET, agoMs: null, error: '', isFinal: true }]);
  };
  const ctx = { peer: driver.peer, clock: { mono: () => 0, wall: () => START } };
  const data = createRemoteData({ ctx, transport: { request }, coverage: { collect: async () => [] } } as never);
  return (await data.looks()).get(SET);
}

it("a stopped task's slow machine is asked again, and without an answer its writes do not count as saved", async () => {
  expect(await statusOf({ answerMs: 1000 })).toMatchObject({ error: '', isFinal: true });
  expect(await statusOf({})).toMatchObject(UNKNOWN);
});

it('the writes of a stopped group do not count as saved while its machine is down', async () => {
  expect(await statusOf({ isDead: true, isShared: true })).toMatchObject(UNKNOWN);
});
