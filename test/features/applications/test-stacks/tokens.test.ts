import { expect, it } from 'vitest';
import { stacks } from '#features/applications/compose/model.ts';
import { LIMITED_ROUTES } from '#features/cluster/api-access/scope-routes.ts';
import type { Scope } from '#features/cluster/api-access/scope.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Permit } from '#services/api/context.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { TEST_STACK, testStackSite, PIN } from './site.ts';

const BINDS = { binds: [{ source: '/srv', target: '/srv', readOnly: true }] };
const SECRETS = {
  own: { stack: 'shop' },
  earlier: { stack: TEST_STACK, versionOf: 'shop_key' },
  external: {},
  offsite: { stack: TEST_STACK, versionOf: `${TEST_STACK}_key` },
};

/** A token for `stack`, in a cluster with the stack `shop` and its test stack. */
async function token(stack: string, isolated: Partial<TaskSpec> = {}, real: Partial<TaskSpec> = {}) {
  const site = await testStackSite(true, isolated);
  site.deploy('shop', real);
  const scope: Scope = {
    stacks: [stack],
    state: site.state,
    lookups: {
      stacks: (state) => stacks.all(state),
      secret: (_state, _kind, name) => SECRETS[name as keyof typeof SECRETS],
      seedPrefix: (name) => `files-${name}`,
    },
  };
  /** `specs` are those that the handler would pass to the request's permit. */
  function ask(route: string, name: string, body: object = {}, specs: TaskSpec[] = []): string {
    const request: { params: object; body: object; permit?: Permit } = { params: { name, task: `${name}-web` }, body };
    const check = LIMITED_ROUTES[route]?.check;
    if (check === undefined) return 'not listed';
    try {
      check(scope, request as never);
      request.permit?.(specs);
      return 'allowed';
    } catch (error) {
      return toTaskOrgError(error).message;
    }
  }
  const sees = (route: string, item: object): boolean =>
    JSON.stringify(LIMITED_ROUTES[route]?.filter?.(scope, { items: [item] } as never)).includes(TEST_STACK);
  return { ask, sees };
}

const EXEC = 'POST /v1/tasks/:task/exec';
const BEGIN = 'POST /v1/stacks/:name/copies';
const OF_TEST_STACK = [
  ...[EXEC, 'GET /v1/copies/:name', 'DELETE /v1/copies/:name', 'GET /v1/stacks/:name', 'DELETE /v1/stacks/:name'],
  ...['POST /v1/copies/:name/links', 'POST /v1/stacks/:name/restart', 'GET /v1/tasks/:task/logs'],
];
const OF_STACK = Object.keys(LIMITED_ROUTES).filter((route) => /:name\/(copies|checks)/.test(route));

it.each([
  ['shop', true],
  ['blog', false],
  ['shop-copy', false],
  [TEST_STACK, false],
])('a token for %s may use the test stacks of shop: %s', async (stack, isAllowed) => {
  const { ask, sees } = await token(stack);
  const answer = expect.stringContaining(isAllowed ? 'allowed' : "outside this token's stacks");
  for (const route of OF_TEST_STACK) expect(ask(route, TEST_STACK), route).toEqual(answer);
  expect(OF_STACK).toHaveLength(7);
  for (const route of OF_STACK) expect(ask(route, 'shop'), route).toEqual(answer);
  expect(ask('GET /v1/copies/:name', 'shop-copy-0000'), 'a test stack that has ended').toEqual(answer);
  expect(sees('GET /v1/copies', { name: TEST_STACK, stack: 'shop' })).toBe(isAllowed);
  expect(sees('GET /v1/stacks', { name: TEST_STACK })).toBe(isAllowed);
  expect(sees('GET /v1/tasks', { stack: TEST_STACK })).toBe(isAllowed);
});

it('a stack that is read-only for the token cannot be tried, and its test stack can be ended but not entered', async () => {
  const { ask } = await token('shop', {}, BINDS);
  expect([ask(BEGIN, 'shop'), ask(EXEC, TEST_STACK), ask('POST /v1/copies/:name/links', TEST_STACK)]).toEqual(
    Array(3).fill(expect.stringContaining('/srv')),
  );
  expect(ask('DELETE /v1/copies/:name', TEST_STACK)).toBe('allowed');
});

it.each([
  [BINDS, '/srv is a path of the machine'],
  [{ secrets: [{ source: 'own' }, { source: 'earlier' }] }, 'allowed'],
  [{ secrets: [{ source: 'external' }] }, 'the secret external'],
  [{ secrets: [{ source: 'offsite' }] }, 'the secret offsite'],
])('exec in a test stack with %j, which the stack no longer has: %s', async (fields, answer) =>
  expect((await token('shop', fields)).ask(EXEC, TEST_STACK)).toContain(answer),
);

it('gains no earlier access, no off-site snapshot and no deployment through a test stack', async () => {
  const { ask } = await token('shop');
  const then = (fields: object) => [taskSpec({ name: 'shop-web', stack: 'shop', runtime: 'docker', ...fields })];
  expect(ask(BEGIN, 'shop', {}, then({}))).toBe('allowed');
  expect(ask(BEGIN, 'shop', {}, then(BINDS))).toContain('/srv is a path of the machine');
  expect(ask(BEGIN, 'shop', { offsite: true })).toContain('cannot read off-site snapshots');
  for (const route of ['PUT /v1/stacks/:name', 'POST /v1/stacks/:name/runs'])
    expect(ask(route, TEST_STACK)).toContain('is a test stack');
});

it("may pull its stack's tag while a test stack runs", async () =>
  expect((await token('shop', { imagePins: [PIN] })).ask('POST /v1/images/pull', '', { image: 'shop:1' })).toBe(
    'allowed',
  ));
