import { mkdirSync } from 'node:fs';
import { expect, test, vi } from 'vitest';
import * as mounts from '../../../src/adapters/host/mounts.ts';
import type { AgentCalls } from '../../../src/features/replication/server/control.ts';
import { MountedVolume } from '../../../src/features/replication/server/mounted-volume.ts';
import { VolumeServer } from '../../../src/features/replication/server/volume-server.ts';
import type { DataSetId } from '../../../src/model/backups.ts';
import { temporaryDirectory } from '../logs/bed.ts';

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
