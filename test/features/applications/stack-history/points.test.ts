import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { eventsOf, STACK_EVENT_LIMITS, stackEventSpecs } from '#core/state/stack-events.ts';
import { choosePoint, historyOf } from '#features/applications/stack-history/core/choose.ts';
import { stackVersion } from '#features/applications/stack-updates/core.ts';
import { wallMs } from '#model/ids.ts';
import { commit, taken } from '#test/core/state/fixtures.ts';
import { DB, shop } from './shop.ts';

const db = (version: number) => ({ db: { ...DB, image: `db:${version}` } });

it('pairs each backup with the definition of its time', () => {
  const { up, backUp, rows } = shop();
  up(db(1));
  backUp();
  backUp();
  up(db(2));
  backUp();
  expect(rows()).toEqual(['backup db:1 1', 'deployment db:1 2', 'backup db:2 3']);
});

it('gives a time the definition of that time, also if the data has not changed for longer', () => {
  const { up, backUp, at, now, wait } = shop();
  up(db(1));
  backUp();
  const times = [2, 3, 4].map((version) => {
    wait(3600);
    const before = now();
    up(db(version));
    return before;
  });
  expect(times.map((time) => at(time))).toEqual(['deployment db:1 1', 'deployment db:2 1', 'deployment db:3 1']);
  expect(at(now() + 1)).toBe('backup db:4 1');
});

it('lists a backup on its own day, although nothing has changed until a later deployment', () => {
  const { up, backUp, rows, wait } = shop();
  up(db(1));
  backUp();
  wait(86_400);
  up(db(2));
  expect(rows()).toEqual(['backup db:1 1', 'deployment db:1 1']);
});

it('never gives a time later data or a later definition, whatever has expired', () =>
  fc.assert(
    fc.property(fc.array(fc.constantFrom('backup', 'deploy', 'wait'), { maxLength: 60 }), (steps) => {
      const { state, up, backUp, now, wait } = shop();
      const ran = [{ at: 0, image: 'db:0' }];
      up(db(0));
      backUp();
      const times = steps.map((step) => {
        if (step === 'backup') backUp();
        if (step === 'wait') wait(900);
        if (step === 'deploy') {
          up(db(ran.length));
          ran.push({ at: now(), image: `db:${ran.length}` });
        }
        return now() + 700;
      });
      for (const point of historyOf(state, 'shop').filter(({ isListed }) => isListed))
        expect(point.version.specs?.[0]?.image).toBe(ran.findLast(({ at }) => at < point.at)?.image);
      const oldest = Math.min(...historyOf(state, 'shop').map(({ validFrom }) => validFrom));
      for (const atMs of times.filter((time) => time >= oldest)) {
        const { data, version } = choosePoint(state, 'shop', { atMs });
        expect(data[0]?.backup.at).toBeLessThanOrEqual(atMs);
        expect(ran.find(({ image }) => image === version.specs?.[0]?.image)?.at).toBeLessThanOrEqual(atMs);
      }
    }),
    { seed: 143, numRuns: 40 },
  ));

it('prefers a common instant to later backups of different moments', () => {
  const { up, instant, backUp, at, now, rows } = shop();
  up({ db: DB, files: { ...DB, volumes: [{ name: 'shop_files', path: '/files', readOnly: false }] } });
  instant('db', 'files');
  backUp('files');
  expect(at(now())).toBe('backup db:1,files:1 1,2');
  expect(at(now(), { mixTimes: true })).toBe('backup db:1,files:1 1,3');
  expect(rows()).toEqual(['backup db:1,files:1 1,2']);
});

it('keeps the backup from before a deployment when retention drops its neighbours', () => {
  const { up, backUp, rows } = shop();
  up(db(1));
  backUp();
  up(db(2));
  for (let i = 0; i < 6; i++) backUp();
  expect(rows()).toEqual(['deployment db:1 1', 'backup db:2 5', 'backup db:2 6', 'backup db:2 7']);
});

it('has a bounded number of events, and only their specs', () => {
  const { state, up } = shop();
  for (let version = 0; version < 50; version++) up({ web: { image: `web:${version}` } });
  expect(eventsOf(state, 'shop')).toHaveLength(STACK_EVENT_LIMITS.recent);
  expect(stackEventSpecs.all(state).size).toBe(STACK_EVENT_LIMITS.recent);
});

it('records a change of one task, and no scaling', () => {
  const { up, must, task, rows } = shop();
  up({ web: {} });
  must({ type: 'task.update', taskId: task('web').id, spec: { ...task('web').spec, replicas: 3 } });
  expect(rows()).toEqual([]);
  must({ type: 'task.update', taskId: task('web').id, spec: { ...task('web').spec, image: 'web:2' } });
  expect(rows()).toEqual(['deployment web:1']);
});

it('keeps the history of a deleted stack in the trash, beside that of its successor', () => {
  const { state, up, backUp, must, feature, rows } = shop();
  up(db(1));
  backUp();
  must(feature('stack.remove', { name: 'shop', data: true, trash: { seedPrefix: 'files-000000000000-', sets: [] } }));
  expect(eventsOf(state, 'shop')).toEqual([]);
  expect(stackEventSpecs.all(state).size).toBe(0);
  up(db(2));
  backUp();
  expect(rows()).toEqual(['deletion db:1 1', 'backup db:2 2']);
});

function stoppedAtVersion2() {
  const stack = shop();
  const { state, up, backUp, must, task, feature, deployment } = stack;
  up(db(1));
  const first = backUp();
  up({ ...db(2), web: {} });
  backUp();
  must({ type: 'task.desire', taskId: task('db').id, desired: 'stopped', restart: false });
  const body = { stack: 'shop', basis: stackVersion(state, 'shop'), note: 'then', choices: [first] };
  const goBack = (fields = {}) =>
    feature('stack.go-back', { ...body, deployment: deployment(db(1), ['shop-web']), ...fields });
  const present = () => [task('db').spec.image, state.dataSets.get(first.set as never)?.backups.at(-1)?.sizeBytes];
  return { ...stack, goBack, present };
}

it('goes back with specs and data in one entry, and makes the state before a point', () => {
  const { state, must, goBack, present, rows } = stoppedAtVersion2();
  must(goBack());
  expect(present()).toEqual(['db:1', 1]);
  expect(state.taskNames.has('shop-web')).toBe(false);
  expect(rows()).toEqual(['deployment db:1 1', 'restore db:2,web:1 2']);
});

it('says so if the state before a restore may lack writes', () => {
  const { state, must, goBack } = stoppedAtVersion2();
  must(goBack({ lacksWrites: true }));
  expect(historyOf(state, 'shop').find(({ isEvent, kind }) => isEvent && kind === 'restore')?.description).toBe(
    'before going back to then, perhaps without the last writes',
  );
});

it('gives writes that are saved after a restore to its undo point, and not to the restored definition', () => {
  const { state, must, goBack, rows, task, now } = stoppedAtVersion2();
  const { g } = task('db').slots[0]?.generation ?? expect.unreachable();
  must(goBack({ lacksWrites: true }));
  const late = taken(3, g, 3, { at: wallMs(now() + 500), sizeBytes: 3 });
  must({ ...commit('shop-db', 0, late), taskId: task('db').id });
  expect(state.dataSets.get('shop-db.0' as never)?.branches.at(-1)).toMatchObject({ sizeBytes: 3, isUndoPoint: true });
  expect(rows()).toEqual(['deployment db:1 1', 'restore db:2,web:1 3']);
});

it('changes nothing if the specs or the data are refused', () => {
  const { state, run, goBack, present, deployment } = stoppedAtVersion2();
  const events = eventsOf(state, 'shop');
  const foreign = deployment({ db: { ...DB, stack: 'other' } });
  const missing = [
    { set: 'shop-db.0', root: `${state.dataSets.values().next().value?.backups[0]?.root.slice(0, -1)}q` },
  ];
  for (const fields of [{ deployment: foreign }, { choices: missing }, { basis: 'other' }])
    expect(run(goBack(fields)).ok).toBe(false);
  expect(present()).toEqual(['db:2', 2]);
  expect(eventsOf(state, 'shop')).toBe(events);
});
