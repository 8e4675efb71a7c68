import { randomBytes } from 'node:crypto';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { withDeferredStamps } from '#adapters/data-dir/deferred-stamps.ts';
import { factsOf } from '#test/simulate/chunks/world.ts';
import { storeCandidates } from '#core/backup/holders.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { handOverOwed } from '#features/data/backup/service/hand-over.ts';
import { createRounds } from '#features/data/backup/service/maintenance.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { NodeFacts } from '#model/facts.ts';
import { createPutRemotely } from '#storage/blobs/put-remotely.ts';
import { monoMs, type NodeId, nodeId } from '#model/ids.ts';
import { createBlobService } from '#storage/blobs/blob-service.ts';
import { streamCaptureWith } from '#storage/blobs/stream-capture.ts';
import { PIN_MS } from '#storage/transfer/chunk-streams.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { chunksIn, never } from '#test/fixtures/trees.ts';

// Only the streamed capture needs a thread of its own, because it waits for the sender.
vi.mock('#adapters/worker/worker-link.ts', async (original) => {
  const real = await original<typeof import('#adapters/worker/worker-link.ts')>();
  const here = await import('#test/fixtures/worker-here.ts');
  return {
    WorkerLink: function WorkerLink(start: { role: string; options: unknown }) {
      return start.role === 'streamed-capture' ? new real.WorkerLink(start) : new here.WorkerLink(start);
    },
  };
});

// A replica on `source` has written since its only backup. Then that machine's disk takes no chunk and no stamp, and its slot is
// evacuated.

const LARGE = randomBytes(10 * 2 ** 20);
let cluster: DataCluster;
let source: BackupContext;
let onDisk: BackupContext['local'];
let target: BackupContext;
let isFull: boolean;
/** Added to the clock of `source` with every write to the network. */
let msPerWrite: number;

beforeEach(async () => {
  cluster = new DataCluster(['source', 'target', 'third'], 1);
  const { machines, records } = cluster;
  records.commit({ type: 'setting.set', key: VERSION_SETTING, value: '9' });
  records.assign(cluster.slot, nodeId('source'));
  target = await cluster.ctx(machines.add('target'));
  machines.add('third');
  mkdirSync(cluster.volume('source'), { recursive: true });
  writeFileSync(join(cluster.volume('source'), 'small'), 'first');
  await cluster.scheduler(await cluster.ctx(machines.add('source'))).backUpNow(SET);
  writeFileSync(join(cluster.volume('source'), 'small'), 'last');
  writeFileSync(join(cluster.volume('source'), 'large'), LARGE);
  await machines.close('source');

  const machine = machines.add('source', { ballastBytes: Number.MAX_SAFE_INTEGER });
  const ctx = await cluster.ctx(machine);
  [isFull, msPerWrite, onDisk] = [true, 0, ctx.local];
  let now = 0;
  machines.onTheWay = (_from, bytes) => {
    now += msPerWrite;
    return bytes;
  };
  const clock = { ...ctx.clock, mono: () => monoMs(now) };
  const streamCapture = streamCaptureWith(chunksIn(machine.dir).dataKeys);
  const noSpace = Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
  source = {
    ...ctx,
    clock,
    peer: { ...ctx.peer, replicas: () => [] },
    blobs: createBlobService({ ...ctx, ...machine, clock, scratchDir: '', isCurrent: async () => true, streamCapture }),
    local: withDeferredStamps({
      ...onDisk,
      write: (stamp) => (isFull ? Promise.reject(noSpace) : onDisk.write(stamp)),
    }),
  };
  const key = { taskId: records.task.id, slot: 0, generation: cluster.slot.generation };
  records.commit({ type: 'slot.close', ...key, reason: 'its disk is full', evidence: [], evacuate: true });
});
afterEach(() => cluster.machines.end());

const closedAt = (): number => (cluster.slot.state.kind === 'closed' ? cluster.slot.state.at : Number.NaN);

it('the hand-over needs no local space, and gives the master more time while it makes progress', async () => {
  const before = closedAt();
  msPerWrite = 4000;
  await handOverOwed(source, never);
  expect(cluster.slot.state).toMatchObject({ released: true });
  expect(closedAt() - before).toBeGreaterThan(120_000);
  expect(cluster.newest?.holders).not.toContain('source');
  cluster.machines.down.add(nodeId('source'));
  cluster.records.assign(cluster.slot, nodeId('target'));
  await cluster.restore(target);
  expect(readFileSync(join(cluster.volume('target'), 'small'), 'utf8')).toBe('last');
  expect(readFileSync(join(cluster.volume('target'), 'large')).equals(LARGE)).toBe(true);

  isFull = false;
  await createRounds({ ...source, catchUp: async () => false }, never)({ scrub: false, collect: false });
  expect(await onDisk.stamp(SET)).toMatchObject({ root: cluster.newest?.root, settled: true, recorded: true });
});

it('a large backup without a local copy is not recorded once its pins may have ended', async () => {
  vi.spyOn(source.blobs.large, 'isLarge').mockReturnValue(true);
  vi.spyOn(source.unconfirmed, 'last').mockReturnValue(cluster.newest);
  const first = cluster.newest?.root;
  let waitedMs = 0;
  const clock = { ...source.clock, mono: () => monoMs(source.clock.mono() + waitedMs) };
  const catchUp = async () => {
    waitedMs += PIN_MS;
    return true;
  };
  await handOverOwed({ ...source, clock, catchUp }, never);
  expect([waitedMs, cluster.newest?.root, 'released' in cluster.slot.state]).toEqual([PIN_MS, first, false]);

  await handOverOwed(source, never);
  expect(cluster.slot.state).toMatchObject({ released: true });
  expect(cluster.newest?.root).not.toBe(first);
});

it('nothing is sent to machines that lack the room to store and restore what was added', async () => {
  const facts = source.peer.facts() as Map<NodeId, NodeFacts>;
  const tight = [...facts].map(([id, f]) => {
    const load = { ...f.load, diskUsedBytes: f.resources.diskBytes - 1.5 * LARGE.length };
    return [id, { ...f, load }] as const;
  });
  const peer = { ...source.peer, facts: () => new Map(tight) };
  const streamCapture = vi.fn();
  const blobs = { ...source.blobs, putRemotely: createPutRemotely({ ...source, peer, streamCapture } as never) };
  await handOverOwed({ ...source, blobs }, never);
  expect(streamCapture).not.toHaveBeenCalled();
  expect(cluster.slot.state).not.toHaveProperty('released');
});

it('a holder that fails is replaced; if all fail, nothing is released and no time is added', async () => {
  const { machines } = cluster;
  const [before, previous] = [closedAt(), cluster.newest?.holders.find((id) => id !== 'source') ?? ''];
  const other = previous === 'target' ? 'third' : 'target';
  await Promise.all([machines.close(previous), machines.close(other)]);
  await handOverOwed(source, never);
  expect(['released' in cluster.slot.state, closedAt()]).toEqual([false, before]);
  machines.add(other);
  await handOverOwed(source, never);
  expect(cluster.slot.state).toMatchObject({ released: true });
  expect(cluster.newest?.holders).toEqual([other]);

  const fault = { kind: 'disk-full', affects: ['storage' as const], cause: '', remedy: '' };
  const facts = new Map([...source.peer.facts(), [nodeId(other), { ...factsOf(nodeId(other), 100), faults: [fault] }]]);
  expect(storeCandidates(cluster.records.latest, facts, () => true).map(({ id }) => id)).toEqual(['source', previous]);
});
