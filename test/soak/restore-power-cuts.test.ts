import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { createRng } from '#model/random.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import type { Found, Report, State } from '#test/fixtures/two-states.ts';

// Each round restores the other of two states of a replicated volume, and cuts the power of a machine that holds a copy, which loses
// its page cache. The task reads all of its files at each start, and only its own reports judge the data.

/** The kinds of round repeat after fifteen. */
const ROUNDS = Number(process.env.SOAK_ROUNDS ?? 15);
const SEED = process.env.TEST_SEED ?? 'restore-power-cuts';
const HOSTS = [1, 2, 3];
const PREFIX = 'torestore';
const WAIT_MS = 240_000;
const PROGRAM = [process.execPath, resolve(import.meta.dirname, '../fixtures/two-states.ts')];
const LAST_WRITES = 'written under generation ID, when ID had taken its place';
const APPLYING = 'between the commit and the start';

const otherThan = (state: State): State => (state === 'A' ? 'B' : 'A');
const hostOf = (name: string | null | undefined): number => Number(name?.replace('node', ''));
const readJson = <T>(path: string): T => JSON.parse(readFileSync(path, 'utf8')) as T;

describe.skipIf(lacks('soak', 'lab', 'volumes'))(`power cuts during restores, seed ${SEED}`, () => {
  const subnet = '10.198.0.0/24';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), PREFIX), prefix: PREFIX, subnet, docker: false });
  const fleet = fleetOnHosts(lab);
  const rng = createRng(SEED);
  let dir: string;
  const backupOf = { A: '', B: '' };
  /** What the next start must find, and how many reports have been judged. */
  const expected = { state: 'B' as State, runs: new Set<string>(), acknowledged: [] as string[], judged: 0 };
  /** From the command to its commit, and from there to the task's start, without a fault. */
  const usualMs = { commit: 0, start: 0 };
  let reasonOfRestore: string;
  const rounds: { readonly phase: string; readonly isRestored: boolean; readonly hasKeptId: boolean }[] = [];

  const command = (args: readonly string[]): string[] => [
    ...[process.execPath, join(dirname(peerProgram()), 'task-org.js')],
    ...['--data-dir', join(lab.homeInside, 'task-org'), ...args],
  ];
  const taskOrg = (...args: string[]) => lab.run(1, command(args), { timeoutMs: WAIT_MS });
  const list = async <T>(path: string): Promise<T[]> => (await fleet.request<{ items: T[] }>('GET', path)).items;
  const backups = () => list<BackupView>('/v1/backups?task=library');
  const reports = (): Report[] =>
    readFileSync(join(dir, 'report'), 'utf8')
      .split('\n')
      .slice(0, -1)
      .map((line) => JSON.parse(line) as Report);
  /** A copy's directory is named after the id in the volume's record. */
  const volumeIds = (): Set<string> =>
    new Set(
      HOSTS.map((host) => join(peerDataDir(lab, host), 'replicated'))
        .flatMap((copies) => (existsSync(copies) ? readdirSync(copies) : []))
        .filter((name) => /^[0-9a-f]{32}$/.test(name)),
    );

  async function untilInSync(): Promise<{ primary: number; other: number }> {
    const ask = async () => {
      const [slot] = (await fleet.request<TaskView>('GET', '/v1/tasks/library')).slots;
      if (slot?.state !== 'running' || slot.replication?.state !== 'in-sync') throw new Error(JSON.stringify(slot));
      const { primary, inSync } = slot.replication;
      return { primary: hostOf(primary), other: hostOf(inSync.find((name) => name !== primary)) };
    };
    return await until('the task runs with two copies in sync', WAIT_MS, ask, 250);
  }

  /** Waits until no restore is under way, and the task has then acknowledged further writes. */
  async function untilWriting(): Promise<void> {
    await until('no operation is left', WAIT_MS, async () => (await list('/v1/operations')).length === 0, 250);
    const acks = (): number => reports().filter(({ kind }) => kind === 'ack').length;
    const before = acks();
    await until('the task writes', WAIT_MS, () => acks() >= before + 5, 250).catch(async (cause: unknown) => {
      const why = await lab.exec(HOSTS.find((host) => lab.isUp(host)) ?? 1, command(['why', 'library']));
      throw new Error(why.stdout + why.stderr, { cause });
    });
  }

  /**
   * Judges the starts since the last call. Each must find the present state with every acknowledged write. Only the first that finds
   * `target` may find its empty log instead, and from then on nothing of the former state may return.
   */
  function judgeStarts(target?: State): void {
    const treeOf = (state: State) => readJson<string[]>(join(dir, state));
    const all = reports();
    for (const report of all.slice(expected.judged)) {
      if (report.kind === 'ack') {
        expect([...expected.runs].at(-1), 'the run that writes').toBe(report.run);
        expected.acknowledged.push(report.line);
      }
      if (report.kind !== 'start') continue;
      const { tree, log } = readJson<Found>(report.found);
      if (target !== undefined && expected.state !== target && log.length === 0)
        Object.assign(expected, { state: target, runs: new Set(), acknowledged: [] });
      const at = `at the start on ${report.host}, in state ${expected.state}`;
      expect(tree, `the tree ${at}`).toEqual(treeOf(expected.state));
      const lost = expected.acknowledged.filter((line) => !log.includes(line));
      const foreign = log.filter((line) => !expected.runs.has(line.split(' ')[0] ?? ''));
      expect({ lost, foreign }, `the log ${at}`).toEqual({ lost: [], foreign: [] });
      expected.runs.add(report.run);
    }
    expected.judged = all.length;
  }

  /**
   * Removes the branches, since their number is limited. Returns their reasons, without the ids and numbers that those quote. A state's
   * own backup becomes a branch if it is still the newest at a restore, and is needed again.
   */
  async function takeBranches(): Promise<string[]> {
    const found = (await backups()).filter(
      ({ kind, id }) => kind === 'branch' && !Object.values(backupOf).includes(id),
    );
    for (const { id } of found) await taskOrg('backup', 'rm', 'library', id, '--yes');
    return found.map(({ reason }) => reason.replaceAll(/\b([a-z0-9]{12,}|\d+\.\d+)\b/g, 'ID'));
  }

  /** Starts the command, and watches for its commit and for the task's next start. */
  function beginRestore(target: State, askedAt: number) {
    const from = reports().length;
    const args = ['restore', 'library', '--backup', backupOf[target], '--yes'];
    return {
      ended: lab.exec(askedAt, command(args), { timeoutMs: WAIT_MS }),
      isCommitted: async () => (await backups()).some(({ id, newest }) => newest && id === backupOf[target]),
      launchedAt: () =>
        reports()
          .slice(from)
          .find((report) => report.kind === 'launch')?.at,
    };
  }

  async function powerOff(host: number): Promise<number> {
    fleet.setReachable([host], false);
    return await lab.kill(host);
  }

  async function powerOn(host: number): Promise<void> {
    await lab.start(host);
    await fleet.restart(host);
    await fleet.untilAlive(HOSTS.length);
  }

  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), 'taskorg-restore-'));
    writeFileSync(join(dir, 'report'), '');
    await lab.up();
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: '' });
    await fleet.submit({
      name: 'library',
      runtime: 'process',
      command: [...PROGRAM, 'run', dir],
      volumes: [{ name: 'data', path: '/data' }],
      replication: 'sync',
      backup: '1d',
      stopGrace: '1s',
    });
    await untilInSync();
    const start = await until('the task starts', WAIT_MS, () => reports().find((one) => one.kind === 'start'));
    expected.runs.add(start.run);
    expected.judged = reports().length;
    for (const state of ['A', 'B'] as const) {
      await taskOrg('exec', 'library', ...PROGRAM, 'make', state, dir);
      await taskOrg('backup', 'now', 'library');
      backupOf[state] = (await backups()).find(({ pinned }) => pinned)?.id ?? '';
    }
    expect(backupOf.A).not.toBe(backupOf.B);
    writeFileSync(join(dir, 'write'), '');
    await untilWriting();
  }, 600_000);
  afterAll(async () => {
    fleet.close();
    await lab.down();
    rmSync(dir, { recursive: true, force: true });
  });

  it('restores without a fault, which gives the times for the cuts', { timeout: 600_000 }, async () => {
    const { primary } = await untilInSync();
    const begunAt = Date.now();
    const restore = beginRestore('A', primary);
    const succeeded = restore.ended.then((result) => expect(result).toMatchObject({ code: 0 }));
    await Promise.race([until('the restore is committed', WAIT_MS, restore.isCommitted), succeeded]);
    usualMs.commit = Date.now() - begunAt;
    usualMs.start = (await until('the task starts', WAIT_MS, restore.launchedAt)) - begunAt - usualMs.commit;
    await succeeded;
    await untilWriting();
    judgeStarts('A');
    expect(expected.state).toBe('A');
    const reasons = await takeBranches();
    expect(reasons).toHaveLength(1);
    reasonOfRestore = reasons[0] ?? '';
    console.log(`the commit came after ${usualMs.commit} ms, and the start ${Math.round(usualMs.start)} ms later`);
  });

  const numbers = Array.from({ length: ROUNDS }, (_, index) => index + 1);
  it.each(numbers)('round %i ends all old or all new', { timeout: 900_000 }, async (round) => {
    const [isEarly, hasFurtherFailover] = [round % 5 === 0, round % 3 === 2];
    const [cutsPrimary, returnsAtOnce] = [rng.next() < 0.6, rng.next() < 0.3];
    const [askedAt, fraction] = [rng.int(1, HOSTS.length), rng.next()];
    const { primary, other } = await untilInSync();
    const [victim, target, idsBefore] = [cutsPrimary ? primary : other, otherThan(expected.state), volumeIds()];

    const restore = beginRestore(target, askedAt);
    if (!isEarly) await until('the restore is committed', WAIT_MS, restore.isCommitted);
    const waitedFrom = Date.now();
    await delay(fraction * (isEarly ? usualMs.commit : usualMs.start));
    const wasCommitted = !isEarly || (await restore.isCommitted());
    const cutAt = await powerOff(victim);
    const launchedAt = restore.launchedAt() ?? cutAt;
    const phase = launchedAt < cutAt ? 'after the start' : wasCommitted ? APPLYING : 'before the commit';
    // The first restore may have been the slowest.
    if (launchedAt < cutAt && !isEarly) usualMs.start = launchedAt - waitedFrom;

    if (returnsAtOnce) await powerOn(victim);
    const { code } = await restore.ended;
    await untilWriting();
    judgeStarts(target);
    const isRestored = expected.state === target;
    const hasKeptId = [...volumeIds()].every((id) => idsBefore.has(id));
    rounds.push({ phase, isRestored, hasKeptId });
    console.log(
      `round ${round}: cut ${nodeName(victim)}, the ${cutsPrimary ? 'primary' : 'other copy'}, ${phase}`,
      `(${cutAt - waitedFrom} ms after the ${isEarly ? 'command' : 'commit'}); the command on ${nodeName(askedAt)} ended with ${code};`,
      `all ${isRestored ? 'new' : 'old'}; the volume ${hasKeptId ? 'kept its id' : 'has a new id'}`,
    );
    if (!returnsAtOnce) await powerOn(victim);
    if (code === 0 || wasCommitted) expect(expected.state, 'the state after a commit').toBe(target);

    if (hasFurtherFailover) {
      const { primary: next } = await untilInSync();
      await untilWriting();
      await powerOff(next);
      await untilWriting();
      await powerOn(next);
    }
    await untilInSync();
    judgeStarts();
    // If the primary died before its last backup, the other copy makes a branch of the last writes before it restores.
    const orLastWrites = cutsPrimary && isEarly ? [[LAST_WRITES], [LAST_WRITES, reasonOfRestore]] : [];
    expect(await takeBranches()).toBeOneOf(isRestored ? [[reasonOfRestore], ...orLastWrites] : [[]]);
  });

  it('keeps the last writes, and makes no branch of a copy that is left over', { timeout: 600_000 }, async () => {
    const { other } = await untilInSync();
    await taskOrg('migrate', 'library', '--to', nodeName(other));
    await untilWriting();
    judgeStarts();
    // A machine that saves an old copy as a branch does so before it deletes the copy.
    await until('the copies of earlier volumes are deleted', WAIT_MS, () => volumeIds().size === 1, 1000);
    expect(await takeBranches()).toEqual([]);
  });

  it('cut most rounds while the data was replaced, and most kept the volume', () => {
    expect(rounds).toHaveLength(ROUNDS);
    expect(rounds.filter(({ phase }) => phase === APPLYING).length).toBeGreaterThan(ROUNDS / 2);
    expect(rounds.filter(({ isRestored, hasKeptId }) => isRestored && hasKeptId).length).toBeGreaterThan(ROUNDS / 2);
  });
});
