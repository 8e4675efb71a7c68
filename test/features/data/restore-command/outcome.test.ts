import { expect, it, onTestFinished, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { untilHealthy, untilRunning } from '#features/data/restore-command/cli/outcome.ts';

it.each([
  [['starting', 'unhealthy', 'healthy'], 'healthy'],
  [['none'], 'started'],
])('a restore waits through the health states %j', async (states, outcome) => {
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  onTestFinished(() => stderr.mockRestore());
  const left = [...states];
  const get = async () => ({ state: 'running', slots: [{ state: 'running', startedAt: 0, health: left.shift() }] });
  expect(await untilHealthy({ get } as unknown as ApiClient, 'db')).toBe(outcome);
  expect(left).toEqual([]);
});

it('a task that has finished is not said to run', async () => {
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  onTestFinished(() => stderr.mockRestore());
  const task = { name: 'job', desired: 'running', state: 'finished', slots: [{ state: 'finished', health: 'none' }] };
  const get = async (path: string) => (path === '/v1/tasks' ? { items: [task] } : task);
  await untilRunning({ get } as unknown as ApiClient, { kind: 'task', name: 'job' });
  expect(stderr.mock.calls.join('')).toBe('job is restored, but has finished and does not run.\n');
});

it('a stopped task ends the wait of a task that needs it through another', async () => {
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  onTestFinished(() => stderr.mockRestore());
  const waiting = (name: string, task: string, isBlocked: boolean) => ({
    name,
    stack: 'album',
    desired: 'running',
    spec: { dependsOn: [{ task }, { task: 'cache', required: false }] },
    slots: [{ state: 'starting', cause: { kind: 'dependency', task, isBlocked } }],
  });
  const stopped = ['db', 'cache'].map((name) => ({ name, stack: 'album', desired: 'stopped', slots: [] }));
  const items = [waiting('web', 'app', false), waiting('app', 'db', true), ...stopped];
  const get = async (path: string) => items.find(({ name }) => path === `/v1/tasks/${name}`) ?? { items };
  const client = { get } as unknown as ApiClient;
  await expect(untilRunning(client, { kind: 'stack', name: 'album' })).rejects.toMatchObject({
    message: 'the data is restored, but web cannot start while db is stopped',
    hint: 'task-org start db',
  });
});
