import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ApplyHook, Change, ClusterState } from '#core/state/types.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { COPIES_VERSION as since } from '#model/test-stacks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { testStackNoun } from '#core/state/test-stack-noun.ts';
import { DeployBody, deployStack, removeStack } from '#features/applications/compose/core.ts';
import { StackName, stacks, stackTasks } from '#features/applications/compose/model.ts';
import { removeStackSecrets } from '#features/applications/secrets/core.ts';
import { hostsOf } from '#model/task-mounts.ts';
import {
  TEST_STACK_LIMITS,
  checkSchedules,
  failureLogs,
  pendingChecks,
  TestStack,
  stackChecks,
  testStacks,
} from '../model.ts';

// A test stack's record and its tasks are added in one entry, and removed in one entry.

export const beginTestStack = defineCommand({
  name: 'stack-copy.begin',
  schema: Closed({ copy: TestStack, deployment: DeployBody }),
  apply: (change, { copy: testStack, deployment }) => {
    const { state } = change;
    if (stacks.get(state, testStack.name)?.deployment === deployment.id) return OK;
    if (stacks.get(state, testStack.name) !== undefined || stackTasks(state, testStack.name).length > 0)
      return refused('name_in_use', `a stack called ${testStack.name} exists; try again`);
    if (testStacks.all(state).size >= TEST_STACK_LIMITS.testStacks)
      return refused(
        'limit',
        `${TEST_STACK_LIMITS.testStacks} test stacks exist already; end one with task-org try --rm`,
      );
    const result = deployStack.apply(change, deployment);
    if (!result.ok) return result;
    testStacks.put(change, testStack.name, testStack);
    addEvent(
      change,
      'stack.copy-started',
      testStack.name,
      `${testStack.name} is a temporary ${testStackNoun(state)} of stack ${testStack.stack}`,
    );
    return OK;
  },
});

export function removeTestStack(change: Change, name: string, reason: string): void {
  const testStack = testStacks.get(change.state, name);
  if (testStack !== undefined) removeStack.apply(change, { name, data: true });
  // A test stack that could not begin may have stored secrets too.
  if (stackTasks(change.state, name).length === 0) removeStackSecrets(change, name);
  if (testStack === undefined) return;
  // The test stack has kept the secrets of a stack that was taken down meanwhile.
  if (stackTasks(change.state, testStack.stack).length === 0) removeStackSecrets(change, testStack.stack);
  testStacks.delete(change, name);
  const message = `the ${testStackNoun(change.state)} ${name} of stack ${testStack.stack} has ended: ${reason}`;
  addEvent(change, 'stack.copy-ended', name, message);
}

/** Removes a test stack at once. Ending one that does not exist does nothing. */
export const endTestStack = defineCommand({
  name: 'stack-copy.end',
  schema: Closed({ name: StackName, reason: Str(512) }),
  apply: (change, { name, reason }) => {
    removeTestStack(change, name, reason);
    return OK;
  },
});

/** Another spec, or a further task, would not be isolated. Nor may a real task depend on a test stack. */
function testStackRefusal(state: ClusterState, spec: TaskSpec): Refusal | undefined {
  for (const name of [...testStacks.all(state).keys()].sort()) {
    const joined = [hostsOf(spec), spec.runsWith ?? []].flat().map((task) => taskNamed(state, task)?.spec.stack);
    const networks = stackTasks(state, name).flatMap((task) => task.spec.networks ?? []);
    const isAttached = spec.networks?.some((one) => one.name !== 'none' && networks.some((it) => it.name === one.name));
    if (spec.stack === name || joined.includes(name) || isAttached)
      return refused('refused', `${name} is an isolated test stack, which cannot be changed or joined; use exec in it`);
  }
  return undefined;
}

export const testStackHook: ApplyHook = {
  since,
  checkTask: (state, _id, spec) => testStackRefusal(state, spec),
  run: (change, command) => {
    if (command.type !== 'feature' || command.name !== removeStack.name) return;
    const { name, data } = command.body as { readonly name: string; readonly data: boolean };
    if (testStacks.get(change.state, name) !== undefined) removeTestStack(change, name, 'it was taken down');
    if (data) for (const table of [checkSchedules, pendingChecks, stackChecks, failureLogs]) table.delete(change, name);
  },
};
