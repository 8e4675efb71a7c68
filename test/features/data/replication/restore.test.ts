import { describe, expect, test } from 'vitest';
import { whatIf } from '#core/master/what-if.ts';
import { beginReplacement, endReplacement } from '#core/state/replacements.ts';
import {
  activeVolume,
  choiceOf,
  discardedVolumes,
  replicatedVolumes,
  reusableVolume,
} from '#core/state/replicated-volumes.ts';
import type { CommandDescriptor } from '#core/state/types.ts';
import { activateVolume, createVolume, deactivateVolume, markSaved } from '#features/data/replication/core/commands.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { prepareRestore, restoreCost } from '#services/api/restore-plan.ts';
import { assign, choose, commit, desire, rootOf, taken } from '#test/core/state/fixtures.ts';
import { N1, N2, N3, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

const SET = dataSetOf('db', 0);
const [ID, MOUNT, MIB] = ['a'.repeat(32), 'b'.repeat(32), 1024 ** 2];

function clusterAt(version: number, options: Parameters<typeof replicatedCluster>[0] = {}) {
  const cluster = replicatedCluster(options);
  const { state, run } = cluster;
  run({ type: 'setting.set', key: 'cluster.version', value: `${version}` });
  const apply = <T>(by: NodeId, command: CommandDescriptor<T>, body: T) =>
    command.apply(
      { state, by, at: 1, index: state.applied, puts: new Map(), tasks: new Set(), events: [] } as never,
      body,
    );
  /** The operator goes back to the first backup, and the slot is assigned to `node`. */
  function restoreOn(node: NodeId, isSaved = true): void {
    run(commit('db', 0, taken(2, 6, 2)));
    run(desire('db', 'stopped'));
    if (isSaved) apply(N1, markSaved, { set: SET, id: ID, term: 1, root: rootOf(2) });
    for (const draft of [choose('db', 0, 1), desire('db', 'running'), assign('db', 0, 7, node)])
      expect(run(draft).result).toMatchObject({ ok: true });
  }
  return { ...cluster, apply, restoreOn };
}

describe('the record of a volume whose data an operator has replaced', () => {
  const deactivation = { set: SET, mountId: MOUNT, base: rootOf(2) };
  const creation = { set: SET, id: 'c'.repeat(32), mountId: 'd'.repeat(32) };

  test('is deactivated only after that choice and by the holder of the slot, and then becomes active again', () => {
    const { state, apply, restoreOn } = clusterAt(13);
    expect(apply(N1, deactivateVolume, deactivation).ok).toBe(false);
    restoreOn(N1);
    expect([apply(N2, deactivateVolume, deactivation).ok, apply(N1, deactivateVolume, deactivation).ok]).toEqual([
      false,
      true,
    ]);
    expect([activeVolume(state, SET), reusableVolume(state, SET)?.inSync]).toEqual([undefined, [N1, N2]]);
    apply(N1, activateVolume, { set: SET, mountId: MOUNT, chosen: choiceOf(newestBackup(state.dataSets.get(SET))) });
    expect(reusableVolume(state, SET)).toBeUndefined();
    expect(Object.keys(activeVolume(state, SET) ?? {})).not.toContain('saved');
  });

  test.each([
    [13, true, true],
    [13, false, false],
    [12, true, false],
  ])('at version %i, saved %s: a new volume discards it: %s', (version, isSaved, isDiscarded) => {
    const { state, apply, restoreOn } = clusterAt(version);
    restoreOn(N3, isSaved);
    expect(apply(N3, createVolume, creation).ok).toBe(true);
    expect([replicatedVolumes.get(state, SET)?.id, discardedVolumes.get(state, ID) !== undefined]).toEqual([
      creation.id,
      isDiscarded,
    ]);
  });

  test('is not reused if it is damaged', () => {
    const { state, restoreOn } = clusterAt(13, { damage: { reason: 'a block is lost' } });
    restoreOn(N1);
    expect(reusableVolume(state, SET)).toBeUndefined();
  });

  test('draws the task to its other copy rather than to the holder of the backup, and both copies are shown', () => {
    const { view, restoreOn, taskView } = clusterAt(13);
    restoreOn(N1);
    expect(whatIf(view as never, N1).losses).toMatchObject([{ to: N2 }]);
    expect(taskView().slots[0]?.replication).toMatchObject({ state: 'starting', inSync: [N1, N2] });
  });
});

test('the backup that is being restored does not expire', () => {
  const { state, run, apply } = clusterAt(13);
  const id = 'e'.repeat(32);
  const roots = () => state.dataSets.get(SET)?.backups.map(({ root }) => root);
  apply(N1, beginReplacement, { id, what: 'restore', keeps: [rootOf(1)], tasks: [], keepStopped: [] });
  for (const number of [2, 3, 4, 5]) run(commit('db', 0, taken(number, 6, number, { sizeBytes: 1e11 })));
  expect(roots()).toEqual([1, 3, 4, 5].map(rootOf));
  apply(N1, endReplacement, { id });
  run(commit('db', 0, taken(6, 6, 6, { sizeBytes: 1e11 })));
  expect(roots()).toEqual([4, 5, 6].map(rootOf));
});

describe('the check before the stop', () => {
  const TARGET = { set: SET, root: rootOf(1) };
  const DIFFERENCE = { entries: 10, writeBytes: 50 * MIB, growthBytes: 50 * MIB, addedInodes: 10 };
  const WHOLE = { entries: 900, writeBytes: 900 * MIB, growthBytes: 900 * MIB, addedInodes: 900 };
  const VOLUME = { bytes: 100 * MIB, inodes: 100, sizeBytes: 1024 * MIB, totalInodes: 1000 };

  type Facts = Partial<{
    size: number;
    volume: object;
    disks: Record<string, number>;
    /** What can give way on each machine. A machine without an entry refuses the request. */
    trash: Record<string, number>;
    dead: NodeId[];
    backupError: Error;
    fetchError: Error;
  }>;
  function contextFor({ size = 1024, volume = {}, disks = {}, trash = {}, dead = [], backupError, fetchError }: Facts) {
    const { driver } = clusterAt(14, {
      dead,
      spec: { replication: { copies: 2, minCopies: 1, sizeBytes: size * MIB } },
    });
    const data = {
      backUpAhead: async () => backupError && Promise.reject(backupError),
      measureRestore: async ({ mode }: { mode: string }) =>
        fetchError ? Promise.reject(fetchError) : mode === 'whole' ? WHOLE : DIFFERENCE,
      freeSpace: async (_set: string, node: NodeId) => ({
        disk: { bytes: (disks[node] ?? 200) * MIB },
        reclaimableBytes: (trash[node] ?? 0) * MIB,
        ...(node === N1 && { volume: { ...VOLUME, ...volume } }),
      }),
      makeRoom: async ({ bytes }: { bytes: number }, node: NodeId) => {
        if (trash[node] === undefined) throw new TaskOrgError('refused', 'it makes no room');
        const mib = (disks[node] ?? 200) + trash[node];
        if (mib * MIB >= bytes) [disks[node], trash[node]] = [mib, 0];
        return await data.freeSpace(SET, node);
      },
    };
    return { driver, data, self: driver.peer.self, log: { warn: () => {} } } as never;
  }
  const full = new TaskOrgError('disk_full', 'the quota is used up');

  test.each<[string, Facts]>([
    ['the difference fits although all of the data would not', {}],
    ['a machine without a copy is full', { disks: { n3: 0 } }],
    ['the size was raised', { size: 2048, volume: { bytes: 0 } }],
    ['a new volume fits on one machine', { backupError: full, disks: { n3: 1000 } }],
    ['its machines are lost, and another has room', { dead: [N1, N2], disks: { n3: 1000 } }],
  ])('passes if %s', async (_, facts) => {
    await expect(prepareRestore(contextFor(facts), SET, TARGET)).resolves.toBeUndefined();
  });

  test.each<[Facts, RegExp]>([
    [
      { volume: { bytes: 49 * MIB } },
      /needs 50 MiB, and its replicated volume, whose size is 1 GiB, has room for 49 MiB/,
    ],
    [{ volume: { inodes: 9 } }, /needs 10 inodes, .* has room for 9 inodes/],
    [{ size: 2048, volume: { inodes: 0, totalInodes: 9 } }, /needs 10 inodes, .* has room for 9 inodes/],
    [{ disks: { n2: 49 } }, /needs 50 MiB, and the disk of n2 has room for 49 MiB/],
    [{ size: 512 }, /needs 900 MiB \(.*its size was lowered\), and its replicated volume, whose size is 512 MiB/],
    [{ backupError: full }, /needs 900 MiB \(.*cannot be backed up: the quota is used up\), and the disk of/],
    [{ fetchError: new TaskOrgError('not_found', 'no holder is up') }, /cannot be fetched: no holder is up/],
  ])('names the limit: %j', async (facts, message) => {
    const refusal = { code: 'refused', message: expect.stringMatching(message) };
    await expect(prepareRestore(contextFor(facts), SET, TARGET)).rejects.toMatchObject(refusal);
  });

  test.each<[string, Facts, boolean, object]>([
    ['on the machine that lacks room', { disks: { n2: 49 }, trash: { n1: 9, n2: 9 } }, true, { n1: 9, n2: 0 }],
    ['nowhere if a copy cannot fit', { disks: { n1: 45, n2: 1 }, trash: { n1: 9, n2: 9 } }, false, { n1: 9, n2: 9 }],
    ['on one machine for a new volume', { backupError: full, trash: { n2: 700, n3: 800 } }, true, { n2: 700, n3: 0 }],
  ])('has the trash give way %s', async (_, facts, fits, left) => {
    const done = prepareRestore(contextFor(facts), SET, TARGET).then(() => true);
    expect([await done.catch(() => false), facts.trash]).toEqual([fits, left]);
  });

  test('takes no backup of a task that is down for its clients, and still checks the space', async () => {
    await expect(prepareRestore(contextFor({ backupError: full }), SET, TARGET, true)).resolves.toBeUndefined();
    await expect(prepareRestore(contextFor({ disks: { n2: 49 } }), SET, TARGET, true)).rejects.toThrow(/disk of n2/);
  });

  test('expects a downtime that follows what is written', async () => {
    const [inPlace, anew] = [
      await restoreCost(contextFor({}), SET, TARGET.root),
      await restoreCost(contextFor({ size: 512 }), SET, TARGET.root),
    ];
    expect(inPlace).toMatchObject({ inPlace: true, writeBytes: 50 * MIB });
    expect(anew).toMatchObject({ inPlace: false, writeBytes: 1e11 });
    expect([inPlace.downtimeMs, anew.downtimeMs].map((ms) => Math.round((ms ?? 0) / 60_000))).toEqual([0, 33]);
  });
});
