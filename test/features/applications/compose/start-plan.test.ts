import { expect, it } from 'vitest';
import { planStart, type StartOrder } from '#features/applications/compose/core/start-plan.ts';
import { signalName } from '#features/applications/compose/service/signals.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskSpec } from '#test/model/fixtures.ts';

const task = (name: string, fields: Partial<TaskSpec> = {}, kind = 'assigned'): TaskRecord =>
  ({
    spec: taskSpec({ name, ...(name !== 'owner' && { service: name }), ...fields }),
    desired: kind === 'pending' ? 'stopped' : 'running',
    slots: [{ state: { kind } }],
  }) as unknown as TaskRecord;
const bind = (seed?: string) => ({
  volumes: [{ name: 'site', path: '/site', readOnly: false, ...(seed && { seed }) }],
});

/** The steps for the first task. */
function plan(all: TaskRecord[], order: StartOrder): string[] {
  const { steps, warnings } = planStart(all, all.slice(0, 1), order);
  const describe = ({ task, restart, seeds }: (typeof steps)[number]): string =>
    [restart ? 'restart' : 'start', task.spec.name, ...seeds.map(({ seed }) => seed)].join(' ');
  return [...steps.map(describe), ...warnings];
}

it('restarts the dependents that ask for it, unless --no-deps is given', () => {
  const all = [task('db'), task('web', { dependsOn: [{ task: 'db', restart: true }] })];
  expect(plan(all, { verb: 'restart' })).toEqual(['restart db', 'restart web']);
  expect(plan(all, { verb: 'restart', noDeps: true })).toEqual(['restart db']);
});

it('starts a stopped dependency for start, but not for restart', () => {
  const all = [task('web', { dependsOn: [{ task: 'db' }] }, 'pending'), task('db', {}, 'pending')];
  expect(plan(all, { verb: 'start' })).toEqual(['start db', 'start web']);
  expect(plan(all, { verb: 'restart' })).toEqual(['restart web']);
});

it('starts a service that has exited again, and leaves a running one alone', () => {
  const binds = [{ volume: 'site', seed: 'new' }];
  expect(plan([task('job', {}, 'finished')], { verb: 'start' })).toEqual(['restart job']);
  expect(plan([task('web', bind('old'))], { verb: 'start', binds })).toEqual(['start web']);
  expect(plan([task('web', bind('old'), 'pending')], { verb: 'start', binds })).toEqual(['restart web new']);
});

it('restarts a group for an edited bind that it shares, but never for a start', () => {
  const member = { group: 'owner', ...bind() };
  const others = [task('owner', bind('old')), task('cron', member), task('init', member, 'finished')];
  const binds = (seed: string) => [{ volume: 'site', seed }];
  expect(plan([task('web', member), ...others], { verb: 'restart', binds: binds('old') })).toEqual(['restart web']);
  expect(plan([task('web', member), ...others], { verb: 'restart', binds: binds('new') })).toEqual([
    'restart owner new',
    'restart cron',
    'restart web',
    expect.stringContaining('cron restarts too'),
  ]);
  expect(plan([task('web', member, 'pending'), ...others], { verb: 'start', binds: binds('new') })).toEqual([
    'start web',
    expect.stringContaining('not delivered while cron runs'),
  ]);
});

it('reads signals as Docker does', () => {
  expect(['hup', 'SIGUSR1', '9', 'kill', '15', 'RTMIN+3'].map(signalName).join()).toBe(
    'SIGHUP,SIGUSR1,SIGKILL,SIGKILL,15,SIGRTMIN+3',
  );
  for (const text of ['', '0', '65', 'HUP;', 'RTMIN+99']) expect(() => signalName(text)).toThrow('no signal');
});
