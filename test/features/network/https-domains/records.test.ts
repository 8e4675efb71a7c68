import { describe, expect, it } from 'vitest';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { managedTaskController } from '#features/network/https-domains/core/managed-tasks.ts';
import { domainsCore } from '#features/network/https-domains/core.ts';
import { PROXY_TASK, routesOf } from '#features/network/https-domains/model.ts';
import type { Command } from '#model/commands.ts';
import { requiredGrants } from '#model/host-access.ts';
import { logIndex, monoMs } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type Draft, init, remove, START, submit, update } from '#test/core/state/fixtures.ts';
import { records } from '#test/features/applications/rolling-updates/records.ts';

const at = (name: string, fields: object = {}): Partial<TaskSpec> => ({ domains: [{ name, port: 80, ...fields }] });
const port = (host: number): Partial<TaskSpec> => ({ ports: [{ host, container: 80, protocol: 'tcp' }] });

function cluster(version = 14) {
  const state = createState(createCatalog([domainsCore]));
  const run = (draft: Draft): string => {
    const { result } = apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command);
    return result.ok ? 'ok' : result.reason;
  };
  const founding = init as Extract<Draft, { type: 'cluster.init' }>;
  run({ ...founding, cluster: { ...founding.cluster, version } });
  /** A new master's first step. */
  const decide = (): string[] =>
    managedTaskController.isActive(state)
      ? (managedTaskController.create()({ state } as ControllerContext, monoMs(0)).commands ?? []).map(run)
      : [];
  return { state, run, decide, proxy: () => taskNamed(state, PROXY_TASK) };
}

describe('the proxy task', () => {
  it('exists from the first domain to the last, also after it was removed by hand', () => {
    const { state, run, decide, proxy } = cluster();
    run(submit('plain'));
    expect(managedTaskController.isActive(state)).toBe(false);
    run(submit('a', at('a.org')));
    run(submit('b', at('b.org')));
    expect([decide(), decide()]).toEqual([['ok'], []]);
    expect(proxy()?.spec).toMatchObject({ image: 'caddy:2.11.2', mode: 'global' });
    expect(requiredGrants(proxy()?.spec as TaskSpec)).toEqual([]);
    run(remove(proxy()?.id as string));
    run(remove('a'));
    decide();
    expect(proxy()).toBeDefined();
    run(update('b', {}));
    decide();
    expect(proxy()).toBeUndefined();
    expect(managedTaskController.isActive(state)).toBe(false);
  });

  it('has a pinned image in a new cluster, and keeps its image through an upgrade until it is told otherwise', () => {
    const fresh = cluster();
    fresh.run(submit('a', at('a.org')));
    fresh.decide();
    expect(fresh.proxy()?.spec.image).toBe('caddy:2.11.2');

    const { run, decide, proxy } = cluster();
    run(submit('a', at('a.org')));
    // The result is what release 0.4.0 leaves: a proxy with that image, and no setting.
    run({ type: 'feature', name: 'domain.configure', body: { set: { image: 'caddy:2.11' }, reset: [] } });
    decide();
    run({ type: 'feature', name: 'domain.configure', body: { set: {}, reset: ['image'] } });
    expect([decide(), proxy()?.spec.image]).toEqual([[], 'caddy:2.11']);
    for (const body of [
      { set: { image: 'caddy:2.11.2' }, reset: [] },
      { set: {}, reset: ['image'] },
    ]) {
      run({ type: 'feature', name: 'domain.configure', body });
      decide();
      expect(proxy()?.spec.image).toBe('caddy:2.11.2');
    }
  });

  it('follows the image setting once, so a rollback stays, and takes no other change', () => {
    const { run, decide, proxy } = cluster();
    run(submit('a', at('a.org')));
    decide();
    const { id, spec } = proxy() as NonNullable<ReturnType<typeof proxy>>;
    run({ type: 'feature', name: 'domain.configure', body: { set: { image: 'own/caddy:1' }, reset: [] } });
    decide();
    expect(proxy()?.spec.image).toBe('own/caddy:1');
    run({ type: 'task.update', taskId: id, spec });
    expect(decide()).toEqual([]);
    expect(run(update(id, { name: PROXY_TASK }))).toContain('domain configure');
  });
});

describe('a domain', () => {
  it('has one task, and is free again when that drops it', () => {
    const { state, run } = cluster();
    run(submit('a', at('a.org', { path: '/api' })));
    expect(run(submit('b', at('a.org', { path: '/API' })))).toContain('a.org/api is taken by task a');
    expect(run(submit('c', at('a.org')))).toBe('ok');
    expect(run(submit('d', at('*.a.org')))).toBe('ok');
    expect(run(update('d', at('a.org')))).toContain('taken by task c');
    run(update('c', {}));
    expect(run(update('d', at('a.org')))).toBe('ok');
    expect(routesOf(state).map(({ key, task }) => `${key} ${task.id}`)).toEqual(['a.org d', 'a.org/api a']);
  });

  it.each([
    [at('a.org', { issuer: 'acme' }), at('a.org', { path: '/b', issuer: 'cluster' }), 'has the issuer acme'],
    [at('a.org'), port(443), 'port 443 serves the domains of task first'],
    [port(80), at('a.org'), 'task first publishes one of them'],
    [{}, { ...port(80), ...at('a.org') }, 'port 80 serves the domains of task second'],
    [{ name: PROXY_TASK }, at('a.org'), 'needs the name'],
    [{}, { ...at('a.org'), runtime: 'docker', networks: [{ name: 'none', aliases: [] }] }, 'network none'],
    [port(80), port(80), 'ok'],
    [at('a.org'), port(8080), 'ok'],
  ])('beside %j, %j gives "%s"', (first, second, outcome) => {
    const { run } = cluster();
    expect(run(submit('first', first))).toBe('ok');
    expect(run(submit('second', second as Partial<TaskSpec>))).toContain(outcome);
  });

  it('changes without replacing a replica', () => {
    const { run, task } = records({}, 10);
    run(update('app', at('a.org')));
    expect(task()).toMatchObject({ specVersion: 1, spec: at('a.org') });
  });

  it.each([
    [at('a.org'), [0]],
    [{}, []],
  ])("makes an update drain the task's only replica: %j", (fields, draining) => {
    const { run, report, wait, task } = records(fields, 10);
    report({});
    run(update('app', { ...fields, args: ['new'] }));
    wait(1);
    expect(task().rollout?.draining).toEqual(draining);
  });
});
