import { expect } from 'vitest';
import { deployStack } from '#features/applications/compose/core.ts';
import { beginTestStack } from '#features/applications/test-stacks/core/commands.ts';
import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import { nodeId, wallMs } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { nodeFacts } from '#test/core/master/harness.ts';
import { assign, type Draft, START } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { taskSpec } from '#test/model/fixtures.ts';

export const TEST_STACK = 'shop-copy-ab12';
export const [N1, N2] = [nodeId('n1'), nodeId('n2')];
export const PIN = {
  platform: 'linux/amd64',
  id: 'i',
  fingerprint: 'a'.repeat(32),
  builtAt: 1,
  source: 'n2',
  newestSeenAt: 1,
};
export const META = { by: N1, at: wallMs(START) };

/**
 * The records of three machines, in which the task `web` of the stack TEST_STACK is assigned to n2. If `isTestStack` is false, that is an
 * ordinary stack with the same spec, which shows what the rest of the product would otherwise make of it.
 */
export async function testStackSite(
  isTestStack: boolean,
  fields: Partial<TaskSpec> = {},
  replica: Partial<ReplicaFact> = {},
) {
  const api = await recordsApi(14);
  const { state, task } = api;
  const run = (draft: object): void => expect(api.run(draft as Draft)).toEqual({ ok: true });
  const deployment = (name: string, specs: TaskSpec[]) => ({
    name,
    id: `deployment-${state.applied}`,
    source: '',
    parts: 0,
    specs,
    recreate: false,
    remove: [],
  });
  const specOf = (stack: string, more: Partial<TaskSpec>): TaskSpec =>
    taskSpec({ name: `${stack}-web`, stack, service: 'web', runtime: 'docker', image: 'shop:1', ...more });
  const place = (stack: string, node: string): void => run(assign(task(`${stack}-web`).id, 0, 1, node));
  const deploy = (stack: string, more: Partial<TaskSpec> = {}): void =>
    run(deployStack.create(META, deployment(stack, [specOf(stack, more)])));

  const isolated = { priority: -1000, onPartition: 'stop', onNodeLoss: 'wait', constraints: ['node.id==n2'] } as const;
  const spec = { ...isolated, constraints: [...isolated.constraints], ...fields };
  const times = { term: 1, createdAt: START, expiresAt: START + 3_600_000 };
  const lists = { absent: [], snapshots: [], parts: [], notes: [] };
  const testStack = { name: TEST_STACK, stack: 'shop', purpose: 'look' as const, node: N2, ...times, ...lists };
  const specs = [specOf(TEST_STACK, { ...spec, copyOf: { stack: 'shop', task: 'shop-web' } })];
  if (isTestStack) run(beginTestStack.create(META, { copy: testStack, deployment: deployment(TEST_STACK, specs) }));
  else deploy(TEST_STACK, spec);
  place(TEST_STACK, 'n2');

  const web = task(`${TEST_STACK}-web`);
  const running = { state: 'running', health: 'none', restarts: 0, error: '', ports: [], startedAt: 1, handle: 'c' };
  const fact = { taskId: web.id, slot: 0, generation: web.slots[0]?.generation, ...running, ...replica } as ReplicaFact;
  const facts = new Map<typeof N1, NodeFacts>(
    [...state.peers.keys()].map((id) => [
      id,
      nodeFacts(id, { runtimes: ['docker', 'process'], images: ['shop:1'], copies: id === N2 ? [fact] : [] }),
    ]),
  );
  const members = new Map([...facts.keys()].map((id) => [id, { status: 'alive', incarnation: 1, lastHeardAt: 0 }]));
  const voters = [...facts.keys()];
  const consensus = { membership: { voters, outgoing: null }, commit: 0, match: new Map(voters.map((id) => [id, 0])) };
  const view = {
    state,
    facts,
    members,
    consensus,
    voters,
    self: N1,
    isAlive: () => true,
    condition: () => ({ kind: 'ok' }) as const,
    wall: META.at,
  };
  const peer = {
    self: N1,
    state: () => state,
    facts: () => facts,
    members: () => members,
    leader: () => N1,
    consensus: () => consensus,
    replicas: () => [fact],
    factsAt: () => 0,
  };
  const ctx = { ...api.ctx, driver: { ...api.ctx.driver, peer, clusterView: () => view } } as unknown as ApiContext;
  return { ...api, run, ctx, web, deploy, place, view, peer: ctx.driver.peer };
}
export type TestStackSite = Awaited<ReturnType<typeof testStackSite>>;
