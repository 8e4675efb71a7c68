import { expect, test } from 'vitest';
import { tableOf } from '#core/state/descriptors.ts';
import { digestOf } from '#core/state/stable.ts';
import { eventsOf, specsOfEvent } from '#core/state/stack-events.ts';
import { links } from '#features/applications/git/model.ts';
import { assignNames } from '#features/applications/git/runner/stack-names.ts';
import { knownStack } from '#features/applications/git/service/deploy-stack.ts';
import { checkSchedules } from '#features/applications/test-stacks/model.ts';
import { historyOf } from '#features/applications/stack-history/core/choose.ts';
import { NewNames } from '#features/applications/stack-rename/service/names.ts';
import { updateSchedules } from '#features/applications/stack-updates/model.ts';
import { snapshotsOf } from '#model/backups.ts';
import { DB, shop } from '../stack-history/shop.ts';

const ID = 'a'.repeat(32);
const INPUTS = { digest: '1'.repeat(32), commit: { id: 'c'.repeat(40), subject: 'First' } };
const LINK = { repository: 'home', path: 'shop', latest: INPUTS, deployed: { ...INPUTS, paths: ['compose.yaml'] } };

/** A stack with two versions, whose rename to `store` is staged. */
function staged() {
  const s = shop();
  s.up({ db: DB });
  s.backUp();
  s.up({ db: { ...DB, image: 'db:2' } });
  s.backUp();
  tableOf(s.state, links.prefix).set('shop', LINK);
  for (const { prefix } of [updateSchedules, checkSchedules]) tableOf(s.state, prefix).set('shop', { cron: prefix });
  const specs = [s.task('db').spec, ...eventsOf(s.state, 'shop').flatMap((one) => specsOfEvent(s.state, 'shop', one))];
  const names = new NewNames({ from: 'shop', to: 'store', specs, tasks: [], projects: [], paths: [], declared: [] });
  const roots = [...s.state.dataSets.values()].flatMap(snapshotsOf).map(({ root }) => root);
  const items = [
    ...roots.map((root) => ({ kind: 'root', from: root, to: `new${root}` })),
    ...specs.map((spec) => ({ kind: 'spec', from: digestOf(spec), to: names.spec(spec) })),
  ];
  s.must(s.feature('stack.stage-rename', { id: ID, part: 0, items }));
  return {
    ...s,
    stop: () => s.must({ type: 'task.desire', taskId: s.task('db').id, desired: 'stopped', restart: false }),
    rename: () => s.run(s.feature('stack.rename', { from: 'shop', to: 'store', id: ID, parts: 1 })),
  };
}

test('the history, the schedules and the git link follow, and no record has the former name', () => {
  const s = staged();
  const rows = (stack: string) =>
    historyOf(s.state, stack).map(({ at, version, data }) => [
      at,
      version.specs?.[0]?.image,
      data[0]?.backup.sizeBytes,
    ]);
  s.stop();
  const before = rows('shop');
  expect(s.rename()).toEqual({ ok: true });
  expect(before.length).toBeGreaterThan(1);
  expect(rows('store')).toEqual(before);
  for (const table of [updateSchedules, checkSchedules])
    expect(table.get(s.state, 'store')).toEqual({ cron: table.prefix });
  const keys = [...s.state.tables].flatMap(([prefix, table]) => [...table.keys()].map((key) => `${prefix}/${key}`));
  expect([...keys, ...s.state.dataSets.keys()].filter((key) => key.includes('shop'))).toEqual(['stack-renamed/shop']);

  const known = [knownStack('store', links.get(s.state, 'store') ?? expect.unreachable())];
  for (const declared of ['shop', 'store']) {
    const naming = { repository: 'home', known, foreign: [], deployed: [] };
    expect(assignNames([{ path: 'shop', declared, isFile: false }], naming).get('shop')).toBe('store');
  }
});

test.each(['runs', 'has a later backup'])('nothing changes if a task %s', (problem) => {
  const s = staged();
  if (problem !== 'runs') {
    s.backUp();
    s.stop();
  }
  const records = () => structuredClone([s.state.tables, s.state.tasks, s.state.dataSets]);
  const before = records();
  expect(s.rename()).toMatchObject({ ok: false, code: 'stale' });
  expect(records()).toEqual(before);
});
