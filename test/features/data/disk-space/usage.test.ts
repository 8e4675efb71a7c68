import { mkdirSync, mkdtempSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { MACHINE_COLUMNS, usageNotes } from '#features/data/disk-space/text.ts';
import { createUsageReport } from '#features/data/disk-space/usage.ts';
import { dataSetOf } from '#model/backups.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { assign, commit, taken } from '#test/core/state/fixtures.ts';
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
