import { mkdirSync, mkdtempSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { trashOn } from '#core/state/trash.ts';
import { MACHINE_COLUMNS, usageNotes } from '#features/data/disk-space/text.ts';
import { trashItems } from '#features/data/disk-space/trash-space.ts';
import { createUsageReport } from '#features/data/disk-space/usage.ts';
import { dataSetOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { assign, commit, START, taken } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { keeperOf } from '#test/fixtures/space.ts';

const MIB = 2 ** 20;

it('counts allocated blocks, takes backups from the records, and never shows an unmeasured volume as empty', async () => {
  const dataDir = mkdtempSync(join(tmpdir(), 'df-'));
  onTestFinished(() => rmSync(dataDir, { recursive: true }));
  for (const [dir, mib] of Object.entries({ replicated: 3, logs: 2, data: 1, chunks: 4, volumes: 4 })) {
    mkdirSync(join(dataDir, dir));
    writeFileSync(join(dataDir, dir, 'file'), Buffer.alloc(mib * MIB, 1));
    truncateSync(join(dataDir, dir, 'file'), 100 * MIB);
  }
  const { state, call, run, task } = await recordsApi();
  for (const [name, node, backup] of [
    ['db', 'n1', '10s'],
    ['cache', 'n2', 'off'],
  ] as const) {
    const { id } = await call('POST', '/tasks', { name, image: 'a', volumes: ['data:/data'], backup });
    const g = (task(name).slots[0]?.generation.g ?? 0) + 1;
    run(assign(id, 0, g, node));
    if (backup !== 'off') for (const n of [1, 2]) run(commit(id, 0, taken(n, g, n, { sizeBytes: 500 }), name));
  }
  const driver = { peer: { self: 'n2', state: () => state } };
  const ctx = { dataDir, driver, clock: { mono: () => 0 }, runtime: () => undefined, log: SILENT_LOG };
  const usage = await createUsageReport(ctx as never, {
    blobs: {
      usage: async () => ({ usedBytes: 700, availableBytes: 9 }) as never,
      space: keeperOf(1000, () => 100),
      pendingRelease: () => ({ bytes: 200, inMs: 300_000 }),
    },
    copies: async () => [{ set: dataSetOf('lib', 0), dir: join(dataDir, 'replicated') }],
  })();
  expect([usage.liveBytes, usage.logBytes, usage.otherBytes].map((bytes) => Math.round(bytes / MIB))).toEqual([
    3, 2, 1,
  ]);
  expect(usage).toMatchObject({
    backupBytes: 500,
    isPartial: false,
    dataSets: [{ id: 'lib.0' }, { id: 'db.0', backupBytes: 510 }, { id: 'cache.0', unmeasuredVolumes: 1 }],
  });
  const machine = { id: 'n2', name: 'n2', usage };
  expect(MACHINE_COLUMNS.Volumes?.(machine)).toBe('unknown');
  expect(usageNotes([machine])[0]).toContain('n2 frees ~200 B in about 5 minutes');
});

it('shows the trash in a column of its own, and lets its oldest entry give way to a backup', async () => {
  const dataDir = mkdtempSync(join(tmpdir(), 'df-'));
  onTestFinished(() => rmSync(dataDir, { recursive: true }));
  mkdirSync(join(dataDir, 'data'));
  const { state, call, run, task } = await recordsApi(14);
  for (const name of ['old', 'new', 'live']) {
    const { id } = await call('POST', '/tasks', { name, image: 'a', volumes: ['data:/data'], backup: '10s' });
    const g = (task(name).slots[0]?.generation.g ?? 0) + 1;
    run(assign(id, 0, g, 'n1'));
    run(commit(id, 0, taken(name, g, 1, { sizeBytes: 200 }), name));
    if (name !== 'live') run({ type: 'task.remove', taskId: id, data: true, trash: { isUnsaved: false } });
  }
  const propose = async (command: never) => ({ ok: true, result: run(command) });
  const driver = { peer: { self: 'n2', state: () => state }, propose };
  const time = { wall: START };
  const ctx = {
    dataDir,
    driver,
    clock: { mono: () => 0, wall: () => time.wall },
    runtime: () => undefined,
    log: SILENT_LOG,
  };
  const trashed = (): string[] => trashOn(state, 'n2' as NodeId).map(({ name }) => name);
  // Each backup is compressed to half its size, and the quota is used up.
  const usage = async () =>
    ({
      usedBytes: 100 + 100 * trashed().length,
      quotaBytes: 300,
      freeBytes: 900,
      ballastBytes: 50,
      availableBytes: 0,
    }) as never;
  const space = keeperOf(1000, () => 900, { store: { usage } });
  const sources = { blobs: { usage, space, pendingRelease: () => undefined }, copies: async () => [] };
  space.register({ kinds: ['trash'], list: (signal) => trashItems(ctx as never, sources, signal) });

  const machine = { id: 'n2', name: 'n2', usage: await createUsageReport(ctx as never, sources)() };
  expect([MACHINE_COLUMNS.Trash?.(machine), MACHINE_COLUMNS.Backups?.(machine)]).toEqual(['~200 B', '~100 B']);
  expect(machine.usage).toMatchObject({ backupRoomBytes: 0, plannedBackupRoomBytes: 300 });
  expect(usageNotes([machine])[0]).toMatch(/^n2 has room for 0 B of backups, .* it deletes the trash/);
  const backUp = (bytes: number) => space.makeRoom({ use: 'backup', bytes }, new AbortController().signal);
  expect([await backUp(400), trashed()]).toEqual([false, ['old', 'new']]);
  expect([await backUp(100), trashed()]).toEqual([true, ['new']]);
  // The chunks of an entry this young would not come back yet.
  expect([await backUp(200), trashed()]).toEqual([true, ['new']]);
  time.wall += 3_600_000;
  expect([await backUp(200), trashed()]).toEqual([true, []]);
});
