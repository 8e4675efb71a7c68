import { existsSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { encode } from '@ipld/dag-cbor';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { layoutOf, pathOf } from '../../../src/storage/chunks/layout.ts';
import type { ApiClient } from '../../../src/client/api-client.ts';
import { chunksIn, removeList } from '../../../src/features/export/export-dir.ts';
import { newRecoveryKey } from '../../../src/features/export/recovery-key.ts';
import { writeExport } from '../../../src/features/export/write-export.ts';
import type { ChunkId } from '../../../src/model/backups.ts';
import { chunkIdOf } from '../../../src/model/chunk-id.ts';
import type { ExportView } from '../../../src/features/export/routes.ts';
import { DATA_KEY, silent, type TestExport, testExport } from './directory.ts';

// What goes of a directory and what stays. The cluster has no task any more: nothing has to be copied.

const MONDAY = Date.parse('2026-05-25T08:00:00Z');
const DAY = 86_400_000;

let made: TestExport;
let root: ChunkId;
beforeEach(async () => {
  made = await testExport();
  root = (await made.add(MONDAY, ['db'])).get('db') as ChunkId;
});
afterEach(() => made.remove());

const run = (at: number, keep: number, key?: Uint8Array) => {
  const dataKeys = [Buffer.from(DATA_KEY).toString('base64url')];
  const view: ExportView = { clusterId: 'c1', at, dataKeys, settings: [], tasks: [], removed: [] };
  const client = { get: async () => view } as unknown as ApiClient;
  return writeExport(client, { dir: made.dir, task: undefined, keep, images: true, key }, silent, async () => {});
};
const names = (): string[] => readdirSync(join(made.dir, 'manifests')).sort();
const hasChunk = (): boolean => existsSync(pathOf(layoutOf(chunksIn(made.dir)), root));

it('says so if the only data left of a task is damaged in the directory', async () => {
  const backup = { root: chunkIdOf(new Uint8Array(32)), at: MONDAY, files: 1, sizeBytes: 1, holders: [] };
  const data = [{ slot: 0, runs: false, backup }];
  const tasks = [{ id: 't1', name: 'db', document: { volumes: [] }, desired: 'stopped', data }];
  const dataKeys = [Buffer.from(DATA_KEY).toString('base64url')];
  const view = { clusterId: 'c1', at: MONDAY + DAY, dataKeys, settings: [], tasks, removed: [] };
  const client = { get: async () => view } as unknown as ApiClient;
  const options = { dir: made.dir, task: undefined, keep: 5, images: false, key: undefined };
  const problems = async () => (await writeExport(client, options, silent, async () => {})).problems;

  expect(await problems()).toEqual([expect.stringContaining('db.0: as of 2026-05-25T08:00:00.000Z: ')]);
  await removeList(made.dir, root);
  expect(await problems()).toEqual([expect.stringContaining('00.000Z, and damaged in this directory: ')]);
});

describe('old exports', () => {
  it('go with what they alone need, once there are enough newer ones', async () => {
    await run(MONDAY + DAY, 2);
    expect([names().length, hasChunk()]).toEqual([2, true]);
    await run(MONDAY + 2 * DAY, 2);
    expect([names().length, hasChunk()]).toEqual([2, false]);
    expect(readdirSync(join(made.dir, 'whole'))).toEqual([]);
  });

  it('are never newer than the last one, whatever the clock says', async () => {
    expect(await run(1, 1)).toMatchObject({ at: MONDAY + 1, tasks: 0 });
    expect(names()).toEqual(['2026-05-25T08-00-00.001Z']);
  });

  it('keep their chunks while there is one that cannot be read: a later release may have written it', async () => {
    const later = join(made.dir, 'manifests', '2026-05-26T08-00-00.000Z');
    writeFileSync(later, encode({ version: 2, about: {}, sealed: new Uint8Array(9) }));
    await run(MONDAY + 2 * DAY, 2);
    await run(MONDAY + 3 * DAY, 3);
    expect([names().length, hasChunk()]).toEqual([4, true]);
    await run(MONDAY + 4 * DAY, 2);
    expect([names().length, hasChunk()]).toEqual([2, false]);
  });

  it('are not gone on with under another key, when the header was lost', async () => {
    rmSync(join(made.dir, 'export.json'));
    await expect(run(MONDAY + DAY, 1, newRecoveryKey())).rejects.toThrow(/sealed with another recovery key/);
    expect(existsSync(join(made.dir, 'export.json'))).toBe(false);
    await run(MONDAY + DAY, 1, made.key);
    expect(existsSync(join(made.dir, 'export.json'))).toBe(true);
  });
});
