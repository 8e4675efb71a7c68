import { expect, it } from 'vitest';
import { nextGeneration } from '#core/state/apply-slots.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { areSameMembers, memberStates } from '#features/data/backup/service/instants/member-states.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, taskId } from '#model/ids.ts';
import {
  assign,
  commit,
  type Draft,
  init,
  POLICY,
  release,
  remove,
  START,
  submit,
  taken,
} from '#test/core/state/fixtures.ts';

/** In the stack `shop`, `cache` and `db` run, and `files` has run and left a backup. */
function shop() {
  const state = createState();
  const generations = new Map<string, number>();
  const run = (draft: Draft): void => {
    const command = { by: 'n1', at: START, ...draft } as Command;
    expect(apply(state, logIndex(state.applied + 1), command).result).toMatchObject({ ok: true });
  };
  const start = (name: string): void => {
    const { g } = nextGeneration(state, state.tasks.get(taskId(name))?.slots[0] ?? expect.unreachable('no slot'));
    generations.set(name, g);
    run(assign(name, 0, g, 'n1'));
  };
  const stop = (name: string): void => run(release(name, 0, generations.get(name) ?? 0));
  const backUp = (name: string): void => run(commit(name, 0, taken(name, generations.get(name) ?? 0, 1)));
  run(init);
  run({ type: 'setting.set', key: VERSION_SETTING, value: '14' });
  for (const name of ['cache', 'db', 'files']) {
    run(submit(name, { backup: POLICY, stack: 'shop', service: name }));
    start(name);
  }
  backUp('cache');
  backUp('files');
  stop('files');
  return { state, run, start, stop, backUp };
}

it.each<[string, boolean, (stack: ReturnType<typeof shop>) => void]>([
  ['a running member is backed up', true, ({ backUp }) => backUp('db')],
  ['a running member stops', false, ({ stop }) => stop('cache')],
  ['a resting member starts', false, ({ start }) => start('files')],
  [
    'a resting member starts and stops again',
    false,
    ({ start, stop }) => {
      start('files');
      stop('files');
    },
  ],
  ['a member is removed', false, ({ run }) => run(remove('files'))],
])('if %s during an instant, its members are the same: %s', (_, isSame, change) => {
  const stack = shop();
  const before = memberStates(stack.state, 'shop');
  expect(before.size).toBe(3);
  change(stack);
  expect(areSameMembers(before, memberStates(stack.state, 'shop'))).toBe(isSame);
});
