import { PassThrough } from 'node:stream';
import { expect, onTestFinished, test, vi } from 'vitest';
import type { EngineApi } from '../../../src/adapters/docker/engine-api.ts';
import { followEvents } from '../../../src/adapters/docker/engine-events.ts';
import { clusterId, nodeId } from '../../../src/model/ids.ts';

test('an engine that keeps its event stream open but answers no ping is down', async () => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] });
  onTestFinished(() => void vi.useRealTimers());
  const call = vi.fn().mockResolvedValue('OK');
  const api = { stream: async () => new PassThrough(), call } as unknown as EngineApi;
  const done = new AbortController();
  const onEvent = vi.fn(() => done.abort());
  const following = followEvents(
    api,
    { clusterId: clusterId('c'), nodeId: nodeId('n') },
    onEvent,
    () => true,
    done.signal,
  );
  await vi.advanceTimersByTimeAsync(60_000);
  expect(onEvent).not.toHaveBeenCalled();
  call.mockRejectedValue(new Error('timeout'));
  await vi.advanceTimersByTimeAsync(10_000);
  await following;
  expect(onEvent).toHaveBeenCalledWith({ type: 'down', reason: 'the engine hangs' });
});
