import { afterEach, expect, it, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { restoreOnePath } from '#features/data/restore-command/cli/path.ts';

afterEach(() => vi.restoreAllMocks());

it('Ctrl-C says that the restore of a path goes on, and where its result shows', async () => {
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  const kill = vi.spyOn(process, 'kill').mockReturnValue(true);
  const once = vi.spyOn(process, 'once').mockReturnValue(process);
  const get = async (route: string) => (route.startsWith('/v1/named-volumes') ? undefined : {});
  const client = { get, json: () => Promise.reject(new Error('ended')) } as unknown as ApiClient;
  await expect(restoreOnePath(client, 'pics:/data/my trip', { backup: 'abc' })).rejects.toThrow('ended');
  const [signal, interrupt] = once.mock.calls[0] ?? [];
  interrupt?.();
  expect(stderr.mock.calls.join('')).toMatch(/goes on in the cluster; task-org volume files 'pics:\/data\/my trip'/);
  expect(kill).toHaveBeenCalledWith(process.pid, signal);
});
