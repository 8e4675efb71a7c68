import { mkdirSync } from 'node:fs';
import { expect, test, vi } from 'vitest';
import * as mounts from '#adapters/host/mounts.ts';
import { createLink } from '#features/data/replication/core/links.ts';
import { createPrimary, stepPrimary } from '#features/data/replication/core/primary.ts';
import { PRIMARY_CONFIG, type PrimaryEvent } from '#features/data/replication/core/primary-state.ts';
import type { AgentCalls } from '#features/data/replication/server/control.ts';
import { MountedVolume } from '#features/data/replication/server/mounted-volume.ts';
import { VolumeServer } from '#features/data/replication/server/volume-server.ts';
import type { DataSetId } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import { temporaryDirectory } from '#test/features/monitoring/logs/bed.ts';

test('a failure of the periodic work is logged, and does not end the server of all volumes', async () => {
  const entries: unknown[] = [];
  const agent = { log: async (entry) => void entries.push(entry) } as AgentCalls;
  const deps = { dataDir: temporaryDirectory(), agent, onChange: () => {} };
  const volume = new MountedVolume(deps, { set: 'db.0' as DataSetId, id: 'a', mountId: 'b' });
  // It has no mount point, so its usage cannot be read.
  volume.phase = 'mounted';
  await volume.maintain();
  expect(entries).toMatchObject([{ level: 'warn', fields: { set: 'db.0', error: expect.stringContaining('ENOENT') } }]);
});

test("one reading of the mount table gives every volume's fault", () => {
  const deps = { dataDir: temporaryDirectory(), agent: {} as AgentCalls, onChange: () => {} };
  const volumes = ['rw', 'ro', 'emergency_ro'].map((option) => {
    const volume = new MountedVolume(deps, { set: `${option}.0` as DataSetId, id: option, mountId: option });
    volume.phase = 'mounted';
    mkdirSync(volume.dir, { recursive: true });
    return volume;
  });
  const table = volumes.map(({ dir, id }) => ({ point: dir, source: 'none', options: [id] }));
  const read = vi.spyOn(mounts, 'readMounts').mockReturnValue(table as never);
  const server = new VolumeServer(deps.dataDir, deps.agent, deps.onChange);
  vi.spyOn(server, 'mounts').mockReturnValue(volumes);
  expect(server.views().map(({ fault }) => fault)).toEqual([undefined, 'read-only', 'errors']);
  expect(read).toHaveBeenCalledOnce();
  read.mockRestore();
});

test('the parts of a comparison cover each written piece once, and one that is interrupted does not count', async () => {
  const [self, node, set] = [nodeId('a'), nodeId('b'), 'db.0' as DataSetId];
  const extents = Array.from({ length: 20 }, (_, i) => 3 * (19 - i));
  const state = createPrimary(
    {
      ...{ config: PRIMARY_CONFIG, term: 1, self, hasCrashed: false, damaged: [] },
      record: { revision: 1, inSync: [self, node], checkpoint: 1 },
      plan: { copies: 2, minCopies: 1, targets: [node], lost: [] },
      marks: new Map(extents.map((extent) => [extent, 1])),
      own: { type: 'state', period: 0, checkpoint: 1, confirmed: 0, changed: [] } as never,
    },
    0,
  );
  state.links.set(node, createLink(node, 'streaming', 0));
  const asked: number[] = [];
  let isConnected = true;
  function post(event: PrimaryEvent): void {
    for (const effect of stepPrimary(state, event, 0)) {
      if (effect.type !== 'send' || effect.message.type !== 'digest') continue;
      const [{ piece }, digest] = [effect.message, { hash: 'a', isDamaged: false }];
      asked.push(piece);
      const compared = { type: 'compared', node, piece, ours: digest, theirs: digest } as const;
      setImmediate(post, isConnected ? compared : { type: 'disconnected', node, error: 'reset' });
    }
  }
  const volume = { set, id: 'a', phase: 'mounted', runner: { state, post, diskError: '' } };
  vi.spyOn(MountedVolume, 'adoptAll').mockResolvedValueOnce([volume as never]);
  const server = new VolumeServer(temporaryDirectory(), {} as AgentCalls, () => {});
  await server.adoptMounts();
  const MIB = 1024 ** 2;
  for (const [done, end] of [
    [0, 128],
    [128, 256],
    [256, 320],
  ] as const)
    expect(await server.calls.scrubPart({ set, doneBytes: done * MIB })).toEqual({
      end: end * MIB,
      totalBytes: 320 * MIB,
    });
  expect(asked).toEqual(
    extents.toReversed().flatMap((extent) => Array.from({ length: 64 }, (_, i) => 64 * extent + i)),
  );
  isConnected = false;
  await expect(server.calls.scrubPart({ set, doneBytes: 0 })).rejects.toThrow('interrupted');
});
