import type { ClusterState } from '#core/state/types.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { Command } from '#model/commands.ts';
import { isLoopback } from '#model/endpoint.ts';
import { TaskOrgError } from '#model/errors.ts';
import { schemeAt } from '#model/web-ports.ts';
import { type ApiContext, commitAndApply, metaOf, proposeCommand, untilApplied } from '#services/api/context.ts';
import { route, type Routes, TaskParam } from '#services/api/openapi.ts';
import { ChangeView, itemsOf } from '#services/api/schemas.ts';
import { whileWaited } from '#services/api/streaming.ts';
import { findNode, findTask } from '#services/api/views.ts';
import { revisionsOf } from '#features/applications/compose/core.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { StackParams as params } from '#features/applications/compose/schemas.ts';
import { firstFiring } from '#features/compute/jobs/core.ts';
import { machines } from '#features/network/service-network/core.ts';
import { cancelCheck, requestCheck, scheduleChecks } from '../core/checks.ts';
import { endTestStack } from '../core/commands.ts';
import { describeProgress, findingsOf, isFinal } from '../core/judge.ts';
import { unusedPorts } from '../core/ports.ts';
import {
  TEST_STACK_DEFAULTS,
  checkSchedules,
  FailureLog,
  failureLogs,
  pendingChecks,
  type TestStack,
  stackChecks,
  testStacks,
} from '../model.ts';
import {
  CheckBody,
  ChecksView,
  TestStackLink,
  TestStackRequest,
  TestStackView,
  Gap,
  ScheduleBody,
  ServicePort,
} from '../schemas.ts';
import { type TestStackContext, expectRealStack } from './context.ts';
import { targetOf } from './relays.ts';

/** A listing has no timers. It takes a running service for settled, and dates every crash from the test stack's beginning. */
function viewTestStack(api: ApiContext, testStack: TestStack): TestStackView {
  const view = api.driver.clusterView();
  const { state } = view;
  const { name, stack, purpose, node, createdAt, expiresAt, notes, startedOn, ports = [] } = testStack;
  const tasks = stackTasks(state, name);
  const findings = findingsOf({ ...view, elapsed: () => view.wall - createdAt }, tasks).filter(
    ({ phase }) => phase !== 'settling',
  );
  const address = (startedOn && machines.get(state, startedOn)?.address) ?? '';
  return {
    ...{ name, stack, purpose, createdAt, expiresAt, notes },
    node: peerName(state, node),
    ...(startedOn && { startedOn: { name: peerName(state, startedOn), address } }),
    state: findings.length === 0 ? 'healthy' : isFinal(findings) ? 'failed' : 'starting',
    problem: describeProgress(findings),
    backups: testStack.snapshots.map(({ set, root, at, target }) => ({ set, id: root, at, ...(target && { target }) })),
    ports: ports.map(({ service, container, host, hostIp }) => ({
      service,
      container,
      host,
      address: hostIp === '0.0.0.0' ? address : hostIp,
      isLocal: isLoopback(hostIp),
    })),
  };
}

function testStackRoutes(app: Routes, ctx: TestStackContext): void {
  const { api } = ctx;
  const { state } = api.driver.peer;
  function find(name: string): TestStack {
    const testStack = testStacks.get(state(), name);
    if (testStack !== undefined) return testStack;
    const ended = state().events.findLast(({ type, subject }) => type === 'stack.copy-ended' && subject === name);
    throw new TaskOrgError('not_found', ended?.message ?? `no test stack is called ${name}`, {
      hint: 'task-org try lists the test stacks',
    });
  }

  app.post(
    '/stacks/:name/copies',
    route('operator', 'Start an isolated, temporary test stack from the backups of a stack', TestStackView, {
      params,
      body: TestStackRequest,
    }),
    async ({ params: { name: stack }, body, permit }, reply) => {
      const order = { lifetimeMs: TEST_STACK_DEFAULTS.lifetimeMs, ...body, stack, purpose: 'look' } as const;
      const signal = whileWaited(reply);
      const { testStack } = await (await import('./begin.ts')).begin(
        { ...ctx, api: { ...api, permit } },
        order,
        signal,
      );
      // A client that has gone does not know the test stack's name.
      if (signal.aborted)
        await proposeCommand(api, stack, endTestStack, { name: testStack.name, reason: 'its start was interrupted' });
      return viewTestStack(api, testStack);
    },
  );
  app.get('/copies', route('viewer', 'List the test stacks', itemsOf(TestStackView)), () => ({
    items: [...testStacks.all(state()).values()]
      .sort((a, b) => a.createdAt - b.createdAt)
      .map((testStack) => viewTestStack(api, testStack)),
  }));
  app.get('/copies/:name', route('viewer', 'One test stack', TestStackView, { params }), ({ params: { name } }) =>
    viewTestStack(api, find(name)),
  );
  app.post(
    '/copies/:name/links',
    route('operator', "A link at which the caller's browser opens a port of a test stack", TestStackLink, {
      params,
      body: ServicePort,
    }),
    async (request) => {
      const { name, ports = [] } = find(request.params.name);
      const { service, port: container } = request.body;
      const port = ports.find((one) => one.service === service && one.container === container);
      if (port === undefined) throw new TaskOrgError('not_found', `${name} has no port ${service}:${container}`);
      const target = () => targetOf(state(), api.self, port);
      if (target() === undefined)
        throw new TaskOrgError('refused', 'this machine is not on the service network', {
          hint: 'use the page of another machine',
        });
      const app = {
        id: `${port.task}:${container}`,
        target,
        isTls: schemeAt(container) === 'https',
        isProxied: port.isProxied,
      };
      const free = unusedPorts(state(), Buffer.from(api.random.bytes(2)).readUInt16BE());
      return { url: await ctx.linkToApp(request, app, free) };
    },
  );
  app.delete(
    '/copies/:name',
    route('operator', 'End a test stack, and delete what it has written', ChangeView, { params }),
    async ({ params: { name } }) => {
      await api.driver.readCurrent();
      const change = await proposeCommand(api, name, endTestStack, { name: find(name).name, reason: 'it was removed' });
      await untilApplied(api, change.index);
      return change;
    },
  );
}

function expectKnown(state: ClusterState, stack: string): void {
  const hasChecks = [checkSchedules, pendingChecks, stackChecks].some((table) => table.get(state, stack) !== undefined);
  if (!hasChecks && stackTasks(state, stack).length + revisionsOf(state, stack).length === 0)
    throw new TaskOrgError('not_found', `no stack ${stack}`, { hint: 'task-org compose ls lists them' });
}

function viewChecks(api: ApiContext, stack: string): ChecksView {
  const state = api.driver.peer.state();
  const [pending, schedule] = [pendingChecks.get(state, stack), checkSchedules.get(state, stack)];
  const { results = [], passed } = stackChecks.get(state, stack) ?? {};
  const testStack = [...testStacks.all(state).values()].find((one) => one.stack === stack && one.purpose === 'check');
  const progress =
    testStack === undefined
      ? 'waiting for its turn'
      : viewTestStack(api, testStack).problem || 'its services are running';
  return {
    ...{ stack, items: results.toReversed() },
    ...(passed && { passed }),
    ...(pending && { pending: { id: pending.id, progress } }),
    ...(schedule && { schedule }),
  };
}

function checkRoutes(app: Routes, api: ApiContext): void {
  const { peer } = api.driver;
  const { waitTimeoutMs } = TEST_STACK_DEFAULTS;
  async function change(
    stack: string,
    { node, offsite }: Pick<CheckBody, 'node' | 'offsite'>,
    create: () => Command,
  ): Promise<ChecksView> {
    await api.driver.readCurrent();
    expectRealStack(api, stack);
    if (node !== undefined) findNode(peer, node);
    // An off-site snapshot may have a stack that the cluster lacks.
    if (offsite === undefined) expectKnown(peer.state(), stack);
    await commitAndApply(api, `stack ${stack}`, create());
    return viewChecks(api, stack);
  }

  app.get(
    '/stacks/:name/checks',
    route('viewer', "The last checks of a stack's backups, and their schedule", ChecksView, { params }),
    ({ params: { name } }) => {
      expectKnown(peer.state(), name);
      return viewChecks(api, name);
    },
  );
  app.post(
    '/stacks/:name/checks',
    route('operator', 'Begin to check that a stack starts from its backups', ChecksView, { params, body: CheckBody }),
    ({ params: { name: stack }, body }) =>
      change(stack, body, () => requestCheck.create(metaOf(api), { stack, request: { waitTimeoutMs, ...body } })),
  );
  app.delete(
    '/stacks/:name/checks',
    route('operator', 'Cancel the check that is under way', ChecksView, { params }),
    ({ params: { name: stack } }) => change(stack, {}, () => cancelCheck.create(metaOf(api), { stack })),
  );
  app.put(
    '/stacks/:name/checks/schedule',
    route('operator', "Check a stack's backups on a schedule", ChecksView, { params, body: ScheduleBody }),
    ({ params: { name: stack }, body }) => {
      const times = { waitTimeoutMs, timezone: 'UTC', ...body };
      const schedule = { ...times, nextAt: firstFiring(times, api.clock.wall()) };
      return change(stack, body, () => scheduleChecks.create(metaOf(api), { stack, schedule }));
    },
  );
  app.delete(
    '/stacks/:name/checks/schedule',
    route('operator', "Remove the schedule of a stack's checks", ChecksView, { params }),
    ({ params: { name: stack } }) =>
      change(stack, {}, () => scheduleChecks.create(metaOf(api), { stack, schedule: null })),
  );
  app.get(
    '/stacks/:name/checks/logs',
    route('operator', "The output of a stack's last check that failed, and of its last trial", itemsOf(FailureLog), {
      params,
    }),
    ({ params: { name } }) => ({ items: failureLogs.get(peer.state(), name) ?? [] }),
  );
}

export function addRoutes(app: Routes, ctx: TestStackContext): void {
  testStackRoutes(app, ctx);
  checkRoutes(app, ctx.api);
  app.post(
    '/tasks/:task/backup-gaps',
    route('operator', 'Find the data of a task that its backups would not bring back', itemsOf(Gap), {
      params: TaskParam,
    }),
    async ({ params: { task } }, reply) => {
      await ctx.api.driver.readCurrent();
      const { gapsOfTask } = await import('./task-gaps.ts');
      return { items: await gapsOfTask(ctx, findTask(ctx.api.driver.peer, task), whileWaited(reply)) };
    },
  );
}
