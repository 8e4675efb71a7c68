import { randomBytes } from 'node:crypto';
import { existsSync, rmSync, truncateSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { GEOMETRY } from '#features/data/replication/core/messages.ts';
import { ROLLED_BACK } from '#features/data/replication/server/copy-layout.ts';
import { overwrite } from '#test/fixtures/overwrite.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { A, B, BLOCK, C, eventually, startVolume } from './bed.ts';

describe.skipIf(lacks('linux'))('a damaged block', () => {
  test('is repaired from the other copy as it is read', async () => {
    const volume = await startVolume();
    overwrite(volume.path(A), BLOCK, 'damage');
    expect(await volume.read()).toEqual(volume.data);
    expect([volume.holds(A, volume.data), volume.log]).toEqual([true, ['a: repaired']]);
  });

  test('fails its reads after a failover, also on a new copy, until the old primary returns', async () => {
    const volume = await startVolume();
    await volume.checkpoint();
    overwrite(volume.path(B), BLOCK, 'damage');
    volume.setPower(A, false);
    await volume.open(B, [C]);
    await volume.inSync(B, C);
    await expect(volume.read()).rejects.toThrow('no copy has the block');
    await expect(volume.write(BLOCK, Buffer.alloc(512))).rejects.toThrow('EIO');
    expect(await volume.read(0, BLOCK)).toEqual(volume.data.subarray(0, BLOCK));
    await volume.open(C, [B]);
    await expect(volume.read()).rejects.toThrow('no copy has the block');
    volume.setPower(A, true);
    volume.target(B, A);
    await eventually('every copy is repaired', () => [A, B, C].every((node) => volume.holds(node, volume.data)));
    expect([await volume.read(), volume.state().lost.size]).toEqual([volume.data, 0]);
  });

  test('announces a read that will fail, or holds it until a copy returns', async () => {
    const volume = await startVolume();
    await volume.checkpoint();
    overwrite(volume.path(B), BLOCK, 'damage');
    volume.setPower(A, false);
    await volume.open(B, []);
    const events: string[] = [];
    volume.runner().onLostRead = () => events.push('announced');
    await volume.read().catch(({ message }) => events.push(message));
    expect(events).toEqual(['announced', 'no copy has the block']);
    volume.runner().holdsReads = true;
    const held = volume.read();
    await eventually('the read is held', () => volume.runner().isHoldingRead);
    volume.setPower(A, true);
    volume.target(A);
    expect(await held).toEqual(volume.data);
  });

  test('is not replaced by an older version from a copy that is out of date', async () => {
    const volume = await startVolume();
    volume.setPower(B, false);
    volume.target();
    await volume.inSync(A);
    await volume.write(0, randomBytes(BLOCK));
    await volume.checkpoint();
    overwrite(volume.path(A), 0, volume.data);
    volume.setPower(B, true);
    volume.target(B);
    await volume.inSync(A, B);
    await expect(volume.read()).rejects.toThrow('no copy has the block');
    await volume.open(B, [A]);
    await expect(volume.read()).rejects.toThrow('no copy has the block');
  });

  test('among the latest writes keeps its copy from taking over', async () => {
    const volume = await startVolume();
    overwrite(volume.path(B), BLOCK, 'damage');
    volume.setPower(A, false);
    await expect(volume.open(B, [])).rejects.toThrow('blocks that were written last are damaged');
    expect(volume.record.inSync).toEqual([A, B]);
  });

  test('is told from an unflushed write after both machines have crashed', async () => {
    const volume = await startVolume();
    await volume.crash(A, B);
    overwrite(volume.path(A), BLOCK, 'damage');
    await volume.open(A, [B]);
    expect([await volume.read(), volume.holds(B, volume.data), volume.log]).toEqual([volume.data, true, []]);
  });

  test('is told from the write that a killed server had begun', async () => {
    const volume = await startVolume();
    await volume.crash(A);
    overwrite(volume.path(A), 3 * BLOCK, 'begun');
    await volume.open(A, [B], 'resume');
    await volume.crash(A);
    await volume.open(A, [B], 'resume');
    await volume.write(0, volume.data);
    await volume.crash(A);
    overwrite(volume.path(A, 'checksums'), 0, 'damage');
    await expect(volume.open(A, [B], 'resume')).rejects.toThrow('blocks that were written last are damaged');
    expect(volume.holds(B, volume.data)).toBe(true);
  });
});

describe.skipIf(lacks('linux'))('a damaged copy', () => {
  test('is not opened as the primary, and is resynced as a replica', async () => {
    const volume = await startVolume();
    await volume.checkpoint();
    truncateSync(volume.path(B));
    await expect(volume.open(B, [A])).rejects.toThrow('cut short');
    await volume.open(A, [B]);
    await eventually('it is resynced', () => volume.holds(B, volume.data) && !existsSync(volume.path(B, 'damaged')));
    await volume.inSync(A, B);
    expect(volume.log).toContain('dropped: it was damaged or rolled back');
    await volume.open(B, [A]);
    expect(await volume.read()).toEqual(volume.data);
  });

  test('is noticed before a write gives its emptied image its length back', async () => {
    const volume = await startVolume();
    truncateSync(volume.path(B));
    await volume.write(3 * BLOCK, volume.data.subarray(3 * BLOCK));
    await eventually('it is resynced', () => volume.holds(B, volume.data));
    expect(volume.log.join()).toContain('cut short');
  });

  test('keeps its image, which may have the only good version of a block', async () => {
    const volume = await startVolume();
    await volume.stop();
    rmSync(volume.path(B, 'header'));
    overwrite(volume.path(A), BLOCK, 'damage');
    volume.record.inSync = [A];
    await volume.open(A, [B]);
    await volume.inSync(A, B);
    expect([await volume.read(), volume.holds(B, volume.data)]).toEqual([volume.data, true]);
  });

  test.each([
    ['a side file', (path: (name: string) => string) => rmSync(path('stamps')), 'has been deleted'],
    ['its latest write', (path: (name: string) => string) => overwrite(path('image'), 0, 'damage'), 'written last'],
  ])('does not drop the other one when %s is damaged', async (_, damage, cause) => {
    const volume = await startVolume();
    damage((name) => volume.path(A, name));
    volume.setPower(B, false);
    volume.target();
    await expect(volume.failure()).rejects.toThrow(cause);
    expect(volume.record.inSync).toEqual([A, B]);
  });

  test("does not overwrite a member's block with a later one that it has lost", async () => {
    const volume = await startVolume();
    // The write below then stands for one that was never acknowledged.
    const losePower = volume.snapshot(B);
    volume.state().periodEndsAt = Number.POSITIVE_INFINITY;
    await volume.write(0, randomBytes(BLOCK));
    await losePower();
    volume.restartServer(A);
    overwrite(volume.path(A), 0, 'damage');
    await expect(volume.open(A, [B])).rejects.toThrow('written last');
    await volume.open(B, [A]);
    expect(await volume.read()).toEqual(volume.data);
  });

  /** A's disk goes back by two periods, to a state that the recorded checkpoint does not expose. */
  async function rollBack() {
    const volume = await startVolume();
    const restore = volume.snapshot(A);
    const later = randomBytes(4 * BLOCK);
    for (const _ of [1, 2]) {
      await volume.write(0, later);
      volume.state().periodEndsAt = 0;
      await volume.write(0, later);
    }
    await restore();
    return { volume, later };
  }

  test('that was rolled back is recognized by the other member', async () => {
    const { volume, later } = await rollBack();
    await expect(volume.open(A, [B])).rejects.toThrow(ROLLED_BACK);
    await volume.open(B, [A]);
    expect(await volume.read()).toEqual(later);
  });

  /** A loses acknowledged writes within one period, one of them in an extent that it has never marked. */
  async function loseLastWrites() {
    const volume = await startVolume();
    await volume.checkpoint();
    const restore = volume.snapshot(A);
    const later = randomBytes(BLOCK);
    volume.state().periodEndsAt = Number.POSITIVE_INFINITY;
    for (const offset of [0, GEOMETRY.extentBytes]) await volume.write(offset, later);
    await restore();
    const readBoth = async () => [await volume.read(0, BLOCK), await volume.read(GEOMETRY.extentBytes, BLOCK)];
    return { volume, later, readBoth };
  }

  test('that lost its last writes in a power cut takes them from the member that did not crash', async () => {
    const { volume, later, readBoth } = await loseLastWrites();
    await volume.open(A, [B]);
    expect([await readBoth(), volume.holds(B, later), volume.log]).toEqual([[later, later], true, []]);
  });

  test('that lost its last writes still takes them after an attempt to open it was given up', async () => {
    const { volume, later, readBoth } = await loseLastWrites();
    volume.setPower(B, false);
    const first = volume.runner();
    void volume.open(A, [B]);
    await eventually('it waits for the member', () => volume.runner() !== first && volume.state()?.links.has(B));
    await volume.stop();
    volume.setPower(B, true);
    await volume.open(A, [B]);
    expect(await readBoth()).toEqual([later, later]);
  });

  test("that lost its last writes does not continue a killed server's mount", async () => {
    const { volume, later, readBoth } = await loseLastWrites();
    await expect(volume.open(A, [B], 'resume')).rejects.toThrow(ROLLED_BACK);
    await volume.open(B, [A]);
    expect(await readBoth()).toEqual([later, later]);
  });

  test('that is intact continues the mount, whatever has overwritten its last writes', async () => {
    const volume = await startVolume();
    for (let i = 0; i < 130; i++) await volume.write(512 * (i % 7), randomBytes(512 * (1 + (i % 3))));
    await volume.write(512, undefined, BLOCK);
    await volume.write(3 * BLOCK, randomBytes(BLOCK));
    await volume.crash(A);
    overwrite(volume.path(A), 3 * BLOCK, 'begun');
    await volume.open(A, [B], 'resume');
    expect(volume.log).toEqual([]);
  });

  test('that was rolled back and went on alone does not overwrite the other', async () => {
    const { volume, later } = await rollBack();
    volume.record.inSync = [A];
    await volume.open(A, [B]);
    await eventually('it is set aside', () => volume.log.includes('b: it has writes that its primary lacks'));
    expect(volume.holds(B, later)).toBe(true);
  });
});

test.skipIf(lacks('linux'))('parts of blocks are written, discarded and read', async () => {
  const volume = await startVolume();
  const start = GEOMETRY.extentBytes - 4 * BLOCK;
  const expected = Buffer.alloc(8 * BLOCK);
  for (let i = 1; i <= 40; i++) {
    const offset = ((i * 37) % 64) * 512;
    const length = Math.min((1 + ((i * 11) % 23)) * 512, expected.length - offset);
    const data = i % 5 === 0 ? undefined : Buffer.alloc(length, i);
    expected.fill(data ?? 0, offset, offset + length);
    await volume.write(start + offset, data, length);
    expect(await volume.read(start + offset, length)).toEqual(expected.subarray(offset, offset + length));
  }
  await volume.open(B, [A]);
  expect(await volume.read(start, expected.length)).toEqual(expected);
});
