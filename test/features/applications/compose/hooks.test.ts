import { expect, it } from 'vitest';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { privileges } from '#features/applications/test-stacks/core/isolate.ts';
import { FIELDS, type Subject } from '#features/cluster/api-access/scope-specs.ts';
import { requiredGrants } from '#model/host-access.ts';
import { containerEnv, HOOK_KEYS, HOOK_KINDS, hookEnv } from '#model/task-hooks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { errorsOf, load, web } from './project.ts';

const specOf = (...lines: string[]) => translateProject(load(web(...lines))).tasks[0]?.spec as TaskSpec;

it("keeps a hook's variables in env, which is encrypted, and gives them to that hook alone", () => {
  const { env, ...rest } = specOf(
    'environment: {A: service}',
    'pre_start: [{image: b}, {command: migrate, environment: {A: sesame}}]',
  );
  expect(JSON.stringify(rest)).not.toContain('sesame');
  expect(containerEnv(env)).toEqual({ A: 'service' });
  expect([hookEnv(env, 'preStart', 0), hookEnv(env, 'preStart', 1)]).toEqual([{}, { A: 'sesame' }]);
});

it.each(HOOK_KINDS)('a privileged %s needs a grant, and neither a limited token nor a test stack gets it', (kind) => {
  const plain = specOf(`${HOOK_KEYS[kind]}: [{command: a, user: root}]`);
  const spec = specOf(`${HOOK_KEYS[kind]}: [{command: a, privileged: true}]`);
  expect([requiredGrants(plain), requiredGrants(spec)]).toEqual([[], ['privileged']]);
  expect(FIELDS[kind]({ spec: plain } as Subject)).toBe(false);
  expect(FIELDS[kind]({ spec } as Subject)).toContain('access to the machine');
  expect(JSON.stringify(privileges(spec).fields)).not.toContain('privileged');
});

it.each([
  [web('pre_start: [{command: a, per_replica: true}]'), 'per_replica: is not supported'],
  [web('post_start: [{user: root}]'), 'command'],
  [`${web()}\njobs: {report: {image: a}}`, 'jobs: is not supported'],
])('refuses %j', (text, message) => {
  expect(errorsOf(() => translateProject(load(text)))).toContain(message);
});
