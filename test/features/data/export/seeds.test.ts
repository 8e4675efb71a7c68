import { expect, it, onTestFinished } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { featureRestores } from '#features/restores.ts';
import { restoreExport } from '#features/data/export/restore-export.ts';
import { directoryStore } from '#features/data/export/repository/directory-store.ts';
import { openSnapshot } from '#features/data/export/source.ts';
import { exportToDirectory } from '#features/data/export/export-to-directory.ts';
import { DATA_KEY, NO_ANSWER, silent, testExport } from './directory.ts';

const SEED = `files-${'0'.repeat(12)}-00000000-${'0'.repeat(32)}`;

it('exports project files, and restores them before their task starts', async () => {
  const { dir, key, add, remove } = await testExport();
  onTestFinished(remove);
  const root = (await add(1, ['files'])).get('files');
  const document = { name: 'web', volumes: [], replicas: 1 };
  const task = {
    id: 'web',
    name: 'web',
    document,
    desired: 'running',
    data: [],
    unprotectedPaths: [],
    seeds: [{ name: SEED, root, holders: [] }],
  };
  const dataKeys = [Buffer.from(DATA_KEY).toString('base64url')];
  const source = { get: async () => ({ clusterId: 'c1', at: 2, dataKeys, settings: [], tasks: [task], removed: [] }) };
  const options = { dir, keep: 1, images: false, key, progress: silent, onKey: async () => {} };
  expect(await exportToDirectory(source as unknown as ApiClient, options)).toMatchObject({
    problems: [],
    leftOut: [],
  });

  const calls: string[] = [];
  const target = {
    get: async () => ({ items: [], tasks: [{ document: { replicas: 0 }, data: [] }] }),
    json: async (_method: string, path: string) => (path === '/v1/import/probe' ? NO_ANSWER : calls.push(path)),
    stream: async (_method: string, path: string, _headers: object, frames: AsyncIterable<Uint8Array>) => {
      for await (const _ of frames);
      calls.push(path);
      return ['{}'];
    },
  };
  const snapshot = await openSnapshot({ kind: 'directory', store: directoryStore(dir), key }, undefined);
  await restoreExport(target as unknown as ApiClient, snapshot, { only: [] }, silent, featureRestores);
  expect(calls.slice(-2)).toEqual([`/v1/import/seeds/${SEED}`, expect.stringMatching(/\/start$/)]);
});
