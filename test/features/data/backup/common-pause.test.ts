import { appendFileSync, mkdtempSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, describe, expect, it } from 'vitest';
import { stepBarrier } from '#core/backup/instant-barrier.ts';
import { InstantCoordinator } from '#features/data/backup/service/instants/coordinator.ts';
import { createInstantMember } from '#features/data/backup/service/instants/member.ts';
import { MAX_PAUSE_MS } from '#features/data/backup/service/snapshots.ts';
import { type BackupRecord, type ChunkId, dataSetOf } from '#model/backups.ts';
import { nodeId, wallMs } from '#model/ids.ts';
import type { Meeting } from '#model/instants.ts';
import { all, never, treesForTest, untilTimesAreOld } from '#test/fixtures/trees.ts';

// The real coordinator, members and captures, with services that this process plays.

const machines = { n1: treesForTest(), n2: treesForTest() };
afterAll(() => Promise.all(Object.values(machines).map(({ end }) => end())));

class Service {
  readonly machine;
  readonly set;
  readonly path;
  readonly calls: string[] = [];
  isPaused = false;
  last: ChunkId | null = null;
  /** Runs before a pause takes effect. */
  onPause = async () => {};

  constructor(name: string, machine: keyof typeof machines) {
    this.machine = machine;
    this.set = dataSetOf(name, 0);
    this.path = mkdtempSync(join(machines[machine].dir, name));
  }

  async capture(meeting?: Meeting) {
    const freeze = {
      pause: async () => {
        await this.onPause();
        this.isPaused = true;
        this.calls.push('pause');
      },
      resume: async () => {
        this.isPaused = false;
        this.calls.push('resume');
      },
      maxMs: MAX_PAUSE_MS,
    };
    const parts = [{ name: 'work', path: this.path }];
    const request = { set: this.path, parts, previous: this.last, freeze, meeting };
    const taken = await machines[this.machine].trees.capture(request, never);
    this.last = taken.root;
    return taken;
  }

  async files() {
    return (await all(machines[this.machine].trees.list(this.last as ChunkId, never))).flat();
  }
}

let attempts = 0;

function takeInstant(services: Service[], { step = stepBarrier, isCutOff = (_set: string): boolean => false } = {}) {
  const backUpTogether = async (set: string, meeting: Meeting) => {
    for (const first of ['admitted', 'hooked'] as const) await meeting.reach(first);
    const { root, isCommon = false } = await (services.find((one) => one.set === set) as Service).capture(meeting);
    return { backup: { root } as BackupRecord, isCommon };
  };
  const members = { n1: createInstantMember({ backUpTogether }), n2: createInstantMember({ backUpTogether }) };
  const coordinator = new InstantCoordinator({
    clock: { wall: () => wallMs(Date.now()) },
    newId: () => String(attempts++),
    join: (request, on) =>
      members[on as keyof typeof machines](request, (reach) =>
        isCutOff(reach.set) ? new Promise(() => {}) : coordinator.onReach(reach),
      ),
    step,
  });
  return coordinator.attempt(
    services.map(({ set, machine }) => ({ set, node: nodeId(machine) })),
    null,
  );
}

/** `app` writes a file, and then `db` one byte for it. Resolves with the rows of their backups that have no file. */
async function rowsWithoutFile(app: Service, db: Service, backUp: () => Promise<unknown>): Promise<number> {
  let [files, rows] = [0, 0];
  const write = () => {
    if (files === rows && !app.isPaused) writeFileSync(join(app.path, String(files++)), 'photo');
    if (rows < files && !db.isPaused) appendFileSync(join(db.path, 'rows'), String(rows++ % 10));
  };
  write();
  const timer = setInterval(write, 2);
  await backUp().finally(() => clearInterval(timer));
  const saved = (await app.files()).filter(({ path }) => /\d$/.test(path)).length;
  return Math.max(0, ((await db.files()).find(({ path }) => path.endsWith('rows'))?.sizeBytes ?? Number.NaN) - saved);
}

/** A busy machine can make an attempt time out, which the product allows. */
async function untilCommon(services: Service[], options?: Parameters<typeof takeInstant>[1]) {
  while ((await takeInstant(services, options)).at === undefined);
}

describe('a common pause', { timeout: 120_000 }, () => {
  it.each(['n1', 'n2'] as const)('leaves no row without its file, with the database on %s', async (machine) => {
    const [app, db] = [new Service('app', 'n1'), new Service('db', machine)];
    db.onPause = () => delay(200);
    expect(await rowsWithoutFile(app, db, () => untilCommon([app, db]))).toBe(0);
  });

  it('is found out if the members do not wait for each other to be paused', async () => {
    const [app, db] = [new Service('app', 'n1'), new Service('db', 'n2')];
    db.onPause = async () => {
      while (!app.calls.includes('resume')) await delay(5);
      await delay(50);
      app.calls.length = 0;
    };
    const step: typeof stepBarrier = (barrier, event, now) =>
      event.type === 'reached' && event.step === 'paused'
        ? { barrier, releases: [{ set: event.set, answer: 'proceed' }] }
        : stepBarrier(barrier, event, now);
    expect(await rowsWithoutFile(app, db, () => untilCommon([app, db], { step }))).toBeGreaterThan(0);
  });

  it('leaves an idle service running, and pauses it again only if it wrote meanwhile', async () => {
    const [idle, busy] = [new Service('idle', 'n1'), new Service('busy', 'n2')];
    writeFileSync(join(idle.path, 'old'), 'old');
    await untilTimesAreOld();
    const { root } = await idle.capture();
    writeFileSync(join(busy.path, 'a'), 'a');
    await untilCommon([idle, busy]);
    expect({ calls: idle.calls, root: idle.last }).toEqual({ calls: [], root });

    writeFileSync(join(busy.path, 'b'), 'b');
    busy.onPause = async () => {
      busy.onPause = async () => {};
      writeFileSync(join(idle.path, 'late'), 'late');
    };
    await untilCommon([idle, busy]);
    expect((await idle.files()).map(({ path }) => path)).toContain('work/late');
  });

  it('lets an unrelated task be captured while a member waits for another machine', async () => {
    const app = new Service('app', 'n1');
    const notes = new Service('notes', 'n1');
    for (const { path } of [app, notes]) writeFileSync(join(path, 'a'), 'a');
    const reach: Meeting['reach'] = async (step) => {
      // The other machine is prepared only after this.
      if (step === 'prepared') await notes.capture();
      return 'proceed';
    };
    expect(await app.capture({ id: 'waiting', reach, leave: () => {} })).toMatchObject({ isCommon: true });
    for (const service of [app, notes]) expect((await service.files()).map(({ path }) => path)).toContain('work/a');
  });

  it('ends by a local timeout if a machine dies in it, and the others keep their backups', async () => {
    const [app, db] = [new Service('app', 'n1'), new Service('db', 'n2')];
    for (const { path } of [app, db]) writeFileSync(join(path, 'a'), 'a');
    let isDead = false;
    db.onPause = async () => void (isDead = true);
    const { at, joined } = await takeInstant([app, db], { isCutOff: (set) => isDead && set === db.set });
    expect(at).toBeUndefined();
    // A pause that reaches its limit is ended by force, and fails the backup.
    expect(joined.get(app.set)).toEqual({ root: app.last, isCommon: false });
    expect(app.calls.slice(0, 2)).toEqual(['pause', 'resume']);
    expect(app.isPaused).toBe(false);
  });
});
