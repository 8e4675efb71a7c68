import { Readable } from 'node:stream';
import { afterEach, beforeEach, expect, it, onTestFinished, vi } from 'vitest';
import { createBackupScheduler } from '#features/data/backup/service/backup-scheduler.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { InstantCoordinator } from '#features/data/backup/service/instants/coordinator.ts';
import { createInstantMember } from '#features/data/backup/service/instants/member.ts';
import { overdueSets } from '#features/data/backup/service/overdue.ts';
import { createSetLocks } from '#features/data/backup/service/set-locks.ts';
import { takeSnapshot, type Writer } from '#features/data/backup/service/snapshots.ts';
import { dataSetOf } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import type { CaptureRequest } from '#ports/data-trees.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { Records, specOf } from '#test/simulate/chunks/records.ts';

// The real scheduler, hooks and instants of one machine, in simulated time. A hook's command is its duration in seconds.

vi.mock('#features/data/backup/service/back-up.ts', () => ({
  backUp: async (ctx: BackupContext, stamp: never, writer: Writer, signal: AbortSignal) =>
    (await takeSnapshot(ctx, stamp, writer, 1, signal)).taken,
}));
vi.mock('#features/data/backup/service/image-parts.ts', () => ({
  withImageParts: async (_ctx: unknown, _runtime: unknown, _replica: unknown, stamp: unknown) => stamp,
}));
vi.mock('#features/data/backup/service/image-volume-reporter.ts', () => ({
  createImageVolumeReporter: () => () => {},
}));

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

const HERE = nodeId('here');
const EVERY_MS = 10_000;
const setOf = (name: string) => dataSetOf(name, 0);
const pass = (ms: number) => vi.advanceTimersByTimeAsync(ms);

function machine(
  policies: Record<string, Partial<BackupPolicy>>,
  { isSmallMachine = false, stack = [] as string[] } = {},
) {
  const records = new Records([HERE], 1, Date.now);
  const tasks = Object.entries(policies).map(([name, policy]) => {
    const spec = { ...specOf(1), name, backup: { ...specOf(1).backup, everyMs: EVERY_MS, ...policy } };
    return { ...records.task, id: name, spec };
  });
  const state = { ...records.latest, tasks: new Map(tasks.map((task) => [task.id, task])) };
  const begunAt = Date.now();
  const running = { slot: 0, generation: records.task.slots[0]?.generation, state: 'running', restarts: 0 };
  const replicas = tasks.map(({ id }) => ({ ...running, taskId: id, startedAt: begunAt }));
  const captures: { set: string; at: number }[] = [];
  const hookStarts: number[] = [];

  async function exec(_id: string, { command }: { command: string[] }) {
    hookStarts.push(Date.now());
    const exitCode = new Promise((resolve) => setTimeout(resolve, 1000 * Number(command[0]), 0));
    return { output: Readable.from([]), exitCode };
  }
  async function capture({ set, meeting }: CaptureRequest) {
    const isCommon =
      (await meeting?.reach('prepared')) === 'proceed' && (await meeting?.reach('checked')) === 'proceed';
    captures.push({ set, at: Date.now() });
    return { root: 'root', files: 1, sizeBytes: 1, isCommon };
  }
  function at(time: number, call: () => void) {
    const timer = setTimeout(call, time - Date.now());
    return () => clearTimeout(timer);
  }
  const ctx = {
    peer: { self: HERE, state: () => state, replicas: () => replicas },
    clock: { mono: Date.now, wall: Date.now, at },
    log: SILENT_LOG,
    locks: createSetLocks(),
    gate: { isSmallMachine, restAfterBackupMs: () => 0 },
    runtime: () => ({ exec }),
    trees: { capture },
    local: { stamp: async (set: string) => ({ set, parts: [{ name: 'work', path: set }] }), write: async () => {} },
  } as unknown as BackupContext;

  let first: ReturnType<typeof takeInstant> | undefined;
  let firstAt: number | undefined;
  const scheduler = createBackupScheduler(ctx, undefined, (set) => {
    if (first !== undefined || set !== setOf(stack[0] ?? '')) return undefined;
    first = takeInstant(stack);
    return first.then(({ at }) => void (firstAt = at));
  });
  const takePart = createInstantMember(scheduler);
  let attempts = 0;
  const coordinator: InstantCoordinator = new InstantCoordinator({
    clock: ctx.clock,
    newId: () => String(attempts++),
    join: (join) => takePart(join, (reach) => coordinator.onReach(reach)),
  });
  const takeInstant = (names: string[]) =>
    coordinator.attempt(
      names.map((name) => ({ set: setOf(name), node: HERE })),
      60_000,
    );
  scheduler.replicasChanged();
  onTestFinished(() => void scheduler.stop());

  return {
    takeInstant,
    hookStarts,
    firstInstantAt: () => firstAt,
    overdue: () => [...overdueSets(ctx, scheduler.statuses(), Date.now() - begunAt)],
    longestGapMs(name: string): number {
      const times = [begunAt, ...captures.filter(({ set }) => set === setOf(name)).map((one) => one.at), Date.now()];
      return Math.max(...times.slice(1).map((time, i) => time - (times[i] as number)));
    },
  };
}

it.each([
  { hook: 'before', isSmallMachine: false },
  { hook: 'before', isSmallMachine: true },
  { hook: 'after', isSmallMachine: false },
  { hook: 'after', isSmallMachine: true },
])('a task keeps its interval beside long $hook commands (small machine: $isSmallMachine)', async (row) => {
  const slow = { [row.hook]: ['55'] };
  const { longestGapMs } = machine({ one: slow, two: slow, notes: {}, quick: { before: ['0'] } }, row);
  await pass(180_000);
  expect(longestGapMs('notes')).toBeLessThanOrEqual(EVERY_MS + 2_000);
  expect(longestGapMs('quick')).toBeLessThanOrEqual(EVERY_MS + 2_000);
});

it('long commands do not all begin at once', async () => {
  const slow = { before: ['55'] };
  const { hookStarts } = machine({ one: slow, two: slow, three: slow }, { isSmallMachine: true });
  await pass(10_000);
  expect(new Set(hookStarts).size).toBe(3);
});

it.each([
  { hook: 'before', stack: ['db', 'web'] },
  { hook: 'before', stack: ['web', 'db'] },
  { hook: 'after', stack: ['web', 'db'] },
])('the $hook command of an instant of $stack delays neither a neighbour nor the other member', async (row) => {
  const policies = Object.fromEntries(row.stack.map((name) => [name, name === 'db' ? { [row.hook]: ['55'] } : {}]));
  const { longestGapMs, firstInstantAt } = machine({ ...policies, notes: {} }, row);
  await pass(60_000);
  expect(firstInstantAt()).toBeDefined();
  expect(longestGapMs('notes')).toBeLessThanOrEqual(EVERY_MS + 2_000);
  expect(longestGapMs('web')).toBeLessThanOrEqual(EVERY_MS + 2_000);
});

it("a leader with a command of its own does not wait for another member's after command", async () => {
  const { longestGapMs } = machine({ db: { before: ['0'] }, web: { after: ['55'] } }, { stack: ['db', 'web'] });
  await pass(60_000);
  expect(longestGapMs('db')).toBeLessThanOrEqual(EVERY_MS + 2_000);
});

it("another stack takes an instant during a stack's before command", async () => {
  const policies = { db: { before: ['55'] }, web: {}, blog: {}, photos: {} };
  const { takeInstant, firstInstantAt } = machine(policies, { stack: ['db', 'web'] });
  await pass(20_000);
  let otherAt: number | undefined;
  void takeInstant(['blog', 'photos']).then(({ at }) => void (otherAt = at));
  await pass(1_000);
  expect(otherAt).toBeDefined();
  await pass(40_000);
  expect(firstInstantAt()).toBeDefined();
});

it('a backup that is held up by its commands becomes overdue, and that of its neighbour does not', async () => {
  const { overdue } = machine({ db: { before: ['55'], after: ['55'] }, notes: {} }, { isSmallMachine: true });
  await pass(140_000);
  expect(overdue()).toEqual([setOf('db')]);
});
