import { expect, it } from 'vitest';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { withoutExplicitSignal } from '#model/stop-signal.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { ApiContext } from '#services/api/context.ts';
import { parseTask } from '#services/api/routes-tasks.ts';
import { init, story, submit as submission } from '#test/core/state/fixtures.ts';

it('a submission that is repeated after the upgrade is the same task, although the defaults have changed', () => {
  const { state, run } = story(init);
  const peer = { state: () => state, facts: () => new Map() };
  const clusterView = () => ({ state: peer.state(), facts: new Map(), isAlive: () => true });
  const ctx = { admit: (spec: unknown) => spec, driver: { peer, clusterView } } as unknown as ApiContext;
  const document = { name: 'db', image: 'redis', volumes: ['data:/data'], stopSignal: 'SIGTERM' };
  const send = (id: string, changes = {}) =>
    run(submission(id, parseTask(ctx, { ...document, ...changes }, id))).result;
  const parsed = parseTaskDocument(document);
  if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
  // As the first release stored it.
  expect(run(submission('first', withoutExplicitSignal(parsed.spec))).result.ok).toBe(true);
  run({ type: 'setting.set', key: VERSION_SETTING, value: '14' });
  expect(send('first').ok).toBe(true);
  expect(send('first', { image: 'valkey' })).toMatchObject({ code: 'already_exists' });
  expect(parseTask(ctx, document, 'second').backup?.tiers).toBeDefined();
});
