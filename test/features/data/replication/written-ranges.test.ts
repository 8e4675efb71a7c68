import { randomBytes } from 'node:crypto';
import { closeSync, openSync, writeSync } from 'node:fs';
import { describe, expect, it } from 'vitest';
import { GEOMETRY } from '#features/data/replication/core/messages.ts';
import { writeChangedBlocks } from '#features/data/replication/server/changed-blocks.ts';
import { writtenSince } from '#features/data/replication/server/written-ranges.ts';
import { A, B, BLOCK, C, startVolume } from './bed.ts';

const EXTENT = GEOMETRY.extentBytes;
type Volume = Awaited<ReturnType<typeof startVolume>>;
const ask = (volume: Volume, since?: number) => writtenSince({ id: 'a', runner: volume.runner() }, since);

it('every copy that takes over reports the extents written since a backup began, and no earlier ones', async () => {
  const volume = await startVolume();
  await volume.write(5 * EXTENT, volume.data);
  const { period } = ask(volume);
  for (const extent of [1, 2, 4]) await volume.write(extent * EXTENT, volume.data);
  const written = [
    { offset: EXTENT, length: 2 * EXTENT },
    { offset: 4 * EXTENT, length: EXTENT },
  ];
  expect(ask(volume, period).written).toEqual(written);

  await volume.crash(A, B);
  await volume.open(B, [A]);
  expect(ask(volume, period).written).toEqual(written);

  // C has never seen those writes, only a resync.
  volume.setPower(A, false);
  volume.target(C);
  await volume.inSync(B, C);
  await volume.open(C, [B]);
  expect(ask(volume, period).written).toEqual(written);
});

describe('a replay of the journal', () => {
  it('marks no extent for blocks that are on the disk already', async () => {
    const volume = await startVolume();
    const { period } = ask(volume);
    await writeChangedBlocks(volume.runner(), { offset: 0, length: 4 * BLOCK, data: volume.data });
    expect(ask(volume, period).written).toEqual([]);
  });

  it.each([[[0]], [[3]], [[1, 2]], [[0, 2, 3]]])(
    'writes the blocks %j, which differ, to every copy',
    async (blocks) => {
      const volume = await startVolume();
      const data = Buffer.from(volume.data);
      for (const block of blocks) data.write('another content', block * BLOCK);
      const { counts } = volume.state();
      const before = counts.writtenBytes;
      await writeChangedBlocks(volume.runner(), { offset: 0, length: data.length, data });
      await volume.checkpoint();
      expect(counts.writtenBytes - before).toBe(blocks.length * BLOCK);
      expect([volume.holds(A, data), volume.holds(B, data)]).toEqual([true, true]);
    },
  );

  it('writes a block that has the wanted bytes under another checksum', async () => {
    const volume = await startVolume();
    const data = randomBytes(BLOCK);
    const fd = openSync(volume.path(A), 'r+');
    writeSync(fd, data, 0, BLOCK, BLOCK);
    closeSync(fd);
    await writeChangedBlocks(volume.runner(), { offset: BLOCK, length: BLOCK, data });
    expect(await volume.read(BLOCK, BLOCK)).toEqual(data);
  });
});
