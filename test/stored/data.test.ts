import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { loadCredentials } from '#adapters/data-dir/data-dir.ts';
import { checkDataDir } from '#adapters/data-dir/format.ts';
import { checkStatePair, createCatalog } from '#core/state/catalog.ts';
import { createState, dumpState, restoreState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import type { ClusterState, StatePut } from '#core/state/types.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { readKeyFile } from '#features/data/export/cli/recovery-key-file.ts';
import { directoryStore } from '#features/data/export/repository/directory-store.ts';
import { openSnapshot, type Source } from '#features/data/export/source.ts';
import { treeOf } from '#features/data/offsite/restore/definitions.ts';
import { clusterVersion } from '#model/cluster-version.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { StoreContents } from '#ports/store.ts';
import { contents } from '#storage/paths/queries.ts';
import { ALL_RELEASES, RELEASES } from '#test/fixtures/releases.ts';
import { digestsOf, EXPORTED_FILES } from './contents.ts';
import { readStore } from './read-store.ts';
import { unpackData } from './release-files.ts';

const catalog = createCatalog(FEATURE_CORES);
const byKey = (pairs: Iterable<StatePut>) => new Map([...pairs].map(({ key, value }) => [key, value]));

/** Applies the entries that the state has not seen. */
function catchUp(state: ClusterState, { consensus }: StoreContents): ClusterState {
  for (const { index, payload } of consensus.entries)
    if (index > state.applied && payload.kind === 'command') applyEntry(state, index, payload.bytes);
  return state;
}

async function exportedFiles(source: Source, task: string): Promise<Record<string, Buffer>> {
  const files: Record<string, Buffer> = {};
  let name = '';
  for (const data of source.manifest.tasks.find((one) => one.name === task)?.data ?? [])
    for await (const item of contents(treeOf(source, data), '')) {
      if (item instanceof Uint8Array) files[name] = Buffer.concat([files[name] as Buffer, item]);
      else if (item.kind === 'file') {
        name = item.path.replace('volume/data/', '');
        files[name] = Buffer.alloc(0);
      }
    }
  return files;
}

test('every records version before the present one has a release with stored data', () => {
  for (let version = RELEASES['0.1.0']; version < RECORDS_VERSION; version++)
    expect(Object.values(RELEASES)).toContain(version);
});

describe.each(ALL_RELEASES)('the stored data of %s', (release) => {
  let dir: string;
  let afterPowerCut: StoreContents;
  let applied: StoreContents;
  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), 'task-org-stored-'));
    unpackData(release, dir);
    afterPowerCut = await readStore(join(dir, 'node1'));
    applied = await readStore(join(dir, 'applied'));
  });
  afterAll(() => rmSync(dir, { recursive: true }));

  test('opens, and every record fits its schema', async () => {
    await checkDataDir(join(dir, 'node1'));
    expect(afterPowerCut.problems).toEqual([]);
    expect(afterPowerCut.consensus.mayVote).toBe(true);
    const checked = afterPowerCut.state.map(({ key, value }) => checkStatePair(key, value, catalog));
    expect(checked.filter(({ ok }) => !ok)).toEqual([]);
    const state = restoreState(afterPowerCut.state, afterPowerCut.consensus.applied, catalog);
    expect(byKey(dumpState(state))).toEqual(byKey(afterPowerCut.state));
    expect(clusterVersion(state)).toBe(RELEASES[release]);
    expect(await loadCredentials(join(dir, 'node1'))).toMatchObject({ clusterId: state.cluster?.clusterId });
    expect([...state.dataSets.keys()]).toEqual(expect.arrayContaining(['db.0', 'removed.0', 'stopped.0']));
  });

  test('its unapplied entries lead to the records that the release stored', () => {
    const state = restoreState(afterPowerCut.state, afterPowerCut.consensus.applied, catalog);
    expect(byKey(dumpState(state))).not.toEqual(byKey(applied.state));
    expect(byKey(dumpState(catchUp(state, afterPowerCut)))).toEqual(byKey(applied.state));
  });

  test('a new member that replays the log from its start reaches those records too', () => {
    expect(afterPowerCut.consensus.entries[0]?.index).toBe(1);
    expect(byKey(dumpState(catchUp(createState(catalog), afterPowerCut)))).toEqual(byKey(applied.state));
  });

  test('the export gives the files back', async () => {
    const key = await readKeyFile(join(dir, 'key'));
    const store = directoryStore(join(dir, 'export'));
    const source = await openSnapshot({ kind: 'directory', store, key }, undefined);
    onTestFinished(() => source.close());
    expect(digestsOf(await exportedFiles(source, 'db'))).toEqual(digestsOf(EXPORTED_FILES));
    expect(await exportedFiles(source, 'stopped')).toEqual({ rows: Buffer.from('stopped') });
  });
});
