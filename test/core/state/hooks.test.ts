import { expect, test, vi } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, taskId } from '#model/ids.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { type Draft, init, START, submit } from './fixtures.ts';

test.each([
  [11, false],
  [12, true],
])('in a log at version %i, a hook of version 12 takes part in apply: %s', (version, isCalled) => {
  const hook = { since: 12, run: vi.fn(), checkTask: vi.fn(), onTaskUpdate: vi.fn((_change, _before, after) => after) };
  const state = createState(createCatalog([{ afterApply: hook }]));
  const drafts: Draft[] = [
    init,
    { type: 'setting.set', key: VERSION_SETTING, value: `${version}` },
    submit('web'),
    { type: 'task.update', taskId: taskId('web'), spec: taskSpec({ name: 'web', command: ['other'] }) },
  ];
  for (const [i, draft] of drafts.entries())
    expect(apply(state, logIndex(i + 1), { ...draft, by: 'n1', at: START } as Command).result.ok).toBe(true);
  for (const method of [hook.run, hook.checkTask, hook.onTaskUpdate])
    expect(method.mock.calls.length > 0).toBe(isCalled);
});
