import { expect, test } from 'vitest';
import { Records } from '#test/simulate/chunks/records.ts';
import { withNewestBase } from '#core/backup/start.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { type BackupCoverage, createBackupCoverage } from '#features/data/backup/service/backup-coverage.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { createRemoteData, type RemoteData } from '#features/data/backup/service/remote-data.ts';
import type { RestoreOutcome } from '#features/data/backup/service/restore.ts';
import { createRestoreReporter } from '#features/data/backup/service/restore-reporter.ts';
import { type BackupRecord, chunkId, dataSetOf } from '#model/backups.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { monoMs, type NodeId, nodeId, wallMs } from '#model/ids.ts';
import type { SlotRecord } from '#model/records.ts';

const [OLD, NEW, MASTER] = ['old', 'new', 'master'].map(nodeId) as [NodeId, NodeId, NodeId];
const settle = () => new Promise((resolve) => setImmediate(resolve));

/** Three machines whose clocks are hours apart. The task runs on OLD. */
function scene(onPartition: 'stop' | 'keep' = 'stop') {
  const records = new Records([MASTER, OLD, NEW], 2, () => 0);
  records.commit({ type: 'setting.set', key: VERSION_SETTING, value: '14' });
  const time = { now: 0, oldHeardAt: 0 };
  const sent: string[] = [];
  const dead = new Set<NodeId>();
  const remotes = new Map<NodeId, RemoteData>();
  const coverages = new Map<NodeId, BackupCoverage>();
  const slot = () => records.task.slots[0] as SlotRecord;

  function boot(self: NodeId, offset: number) {
    const members = () =>
      new Map(
        [OLD, NEW, MASTER].map((id) => [
          id,
          { status: dead.has(id) ? 'dead' : 'alive', lastHeardAt: offset + time.oldHeardAt },
        ]),
      );
    const context = {
      peer: { self, state: () => records.latest, leader: () => MASTER, members, replicas: () => [] },
      clock: { mono: () => monoMs(offset + time.now), wall: () => wallMs(offset + time.now) },
      propose: async (command: Command) => records.append(command),
    } as unknown as BackupContext;
    const coverage = createBackupCoverage(context, {
      request: async (to, method, payload) => {
        sent.push(method);
        return (await coverages.get(to)?.onRequest(method, payload, self)) as Uint8Array;
      },
    });
    coverages.set(self, coverage);
    remotes.set(self, createRemoteData({ ctx: context, coverage } as never));
    return createRestoreReporter(context, coverage, new AbortController().signal);
  }
  const reporters = new Map([OLD, NEW, MASTER].map((id, i) => [id, boot(id, (3 - i) * 3_600_000)]));

  function replica(): DesiredReplica {
    const { id: taskId, spec } = records.task;
    const { generation, state } = slot();
    const base = state.kind === 'assigned' && state.base ? { base: state.base } : {};
    return {
      taskId,
      slot: 0,
      generation,
      specVersion: 1,
      spec: { ...spec, onPartition },
      exclusive: onPartition === 'stop',
      ...base,
    };
  }
  records.assign(slot(), OLD);
  const first = replica();
  let newest: BackupRecord | undefined;

  return {
    records,
    time,
    sent,
    slot,
    restart: (id: NodeId) => reporters.set(id, boot(id, 0)),
    /** Records a new backup at `at`. */
    commit(at: number, spanMs?: number): void {
      time.now = at;
      const sequence = (newest?.sequence ?? 0) + 1;
      const { generation, taskId } = first;
      const sizes = { files: 1, sizeBytes: 1, newBytes: 1 };
      const root = chunkId(`bafkrei${'abcdefg'.charAt(sequence).repeat(52)}`);
      const parent = newest?.root ?? null;
      newest = { ...sizes, root, parent, generation, sequence, at: wallMs(at), source: OLD, holders: [OLD, MASTER] };
      if (spanMs !== undefined) newest = { ...newest, spanMs };
      records.commit({ type: 'backup.commit', taskId, slot: 0, set: dataSetOf('db', 0), backup: newest });
    },
    /** A backup run at `at` finds the data in the newest backup. */
    async announce(at: number, hasStopped = false): Promise<void> {
      time.now = at;
      reporters.get(OLD)?.backedUp(first, newest as BackupRecord, monoMs(3 * 3_600_000 + at), hasStopped);
      await settle();
    },
    async start(node: NodeId, outcome: RestoreOutcome) {
      if (slot().state.kind !== 'assigned') records.assign(slot(), node);
      await reporters.get(node)?.beforeRestore(withNewestBase(replica(), newest, slot()))(outcome);
      return slot().restore;
    },
    /** OLD was last heard at `at`, and is found dead a minute later. */
    die(at: number): void {
      Object.assign(time, { oldHeardAt: at, now: at + 60_000 });
      coverages.delete(OLD);
      records.close(slot());
    },
    desire: (desired: 'running' | 'stopped') =>
      records.commit({ type: 'task.desire', taskId: records.task.id, desired, restart: false }),
    /** OLD dies while it has no slot. */
    switchOff(at: number): void {
      Object.assign(time, { oldHeardAt: at, now: at + 60_000 });
      dead.add(OLD);
    },
    listedError: async () => (await remotes.get(NEW)?.looks())?.get(dataSetOf('db', 0))?.error,
    isFinal: async () =>
      (await coverages.get(NEW)?.collect(dataSetOf('db', 0), OLD, []))?.some((o) => o.coverage?.isFinal),
    message: () => records.latest.events.at(-1)?.message,
  };
}

test('the window ends when the machine was last heard, whatever the clocks say', async () => {
  const s = scene();
  s.commit(10_000);
  await s.announce(10_000);
  s.die(16_000);
  expect(await s.start(NEW, 'backup')).toMatchObject({ source: 'backup', previousNode: OLD, missingMs: 7000 });
  expect(s.message()).toBe(
    'db.0 on new restored the backup of 1970-01-01T00:00:10.000Z (bbbbbbbbbbbb); up to 7 s of writes are missing, counted until old was last heard',
  );
  expect(s.records.task.decisions.at(-1)).toMatchObject({ what: 'restored', restore: s.slot().restore });
});

test('the report names the time that chooses its backup in --at', async () => {
  const s = scene();
  s.commit(10_000, 2_345);
  s.die(16_000);
  await s.start(NEW, 'backup');
  expect(s.message()).toContain('restored the backup of 1970-01-01T00:00:12.345Z');
});

test('an idle volume counts from its last backup run, not from its last record', async () => {
  const s = scene();
  s.commit(10_000);
  await s.announce(86_400_000);
  s.die(86_402_000);
  expect((await s.start(NEW, 'backup'))?.missingMs).toBe(3000);
});

test('a backup that was recorded but not announced counts from the one before', async () => {
  const s = scene();
  s.commit(10_000);
  await s.announce(10_000);
  s.commit(20_000);
  s.die(20_000);
  expect((await s.start(NEW, 'backup'))?.missingMs).toBe(11_000);
});

test('no number is given when the holders have restarted since', async () => {
  const s = scene();
  s.commit(10_000);
  await s.announce(10_000);
  s.die(16_000);
  s.restart(MASTER);
  expect((await s.start(NEW, 'backup'))?.missingMs).toBeNull();
  expect(s.message()).toContain('for an unknown time');
});

test('a hand-over and a clean shutdown lose nothing', async () => {
  const moved = scene();
  moved.commit(10_000);
  moved.records.close(moved.slot());
  moved.records.release(moved.slot());
  expect((await moved.start(NEW, 'backup'))?.missingMs).toBe(0);

  const shutDown = scene();
  shutDown.records.commit({ type: 'peer.update', nodeId: OLD, patch: { maintenance: 'shutdown' } });
  shutDown.commit(10_000);
  await shutDown.announce(10_000, true);
  shutDown.die(13_000);
  expect((await shutDown.start(NEW, 'backup'))?.missingMs).toBe(0);
});

test.each(['stop', 'keep'] as const)("a stopped task's last backup is final with onPartition: %s", async (mode) => {
  const s = scene(mode);
  s.commit(10_000);
  await s.announce(10_000, true);
  expect(await s.isFinal()).toBe(false);
  s.records.commit({ type: 'task.desire', taskId: s.records.task.id, desired: 'stopped', restart: false });
  await s.announce(11_000);
  expect(await s.isFinal()).toBe(false);
  await s.announce(12_000, true);
  expect(await s.isFinal()).toBe(true);
});

test.each([
  ['before', false, expect.stringContaining('old ran it last and does not answer'), 4000],
  ['after', true, undefined, 0],
])('a stopped task whose machine dies %s its final backup', async (_, hasStopped, error, missingMs) => {
  const s = scene('keep');
  s.commit(10_000);
  s.desire('stopped');
  await s.announce(10_000, hasStopped);
  s.switchOff(13_000);
  expect(await s.listedError()).toEqual(error);
  s.desire('running');
  expect(await s.start(NEW, 'backup')).toMatchObject({ previousNode: OLD, missingMs });
});

test('a replica that was stopped only to restart may have written again', async () => {
  const s = scene();
  s.commit(10_000);
  await s.announce(10_000, true);
  s.die(13_000);
  expect((await s.start(NEW, 'backup'))?.missingMs).toBe(4000);
});

test.each([
  [NEW, 'empty', 'started with no data, as there was no backup; all writes on old are missing'],
  [OLD, 'local', 'continued from its own local data; no backup was restored'],
] as const)('a start on %s from %s data names no backup', async (node, source, text) => {
  const s = scene();
  if (source === 'local') s.commit(1000);
  s.die(2000);
  expect(await s.start(node, source)).toMatchObject({ source, backup: null, missingMs: null });
  expect(s.message()).toContain(text);
});

test('a restart is reported only when it restores a backup', async () => {
  const s = scene();
  expect(await s.start(OLD, 'empty')).toBeUndefined();
  s.commit(10_000);
  await s.announce(10_000);
  expect(await s.start(OLD, 'resumed')).toBeUndefined();
  Object.assign(s.time, { now: 40_000, oldHeardAt: 40_000 });
  expect(await s.start(OLD, 'backup')).toMatchObject({ source: 'backup', previousNode: OLD, missingMs: 31_000 });
});
