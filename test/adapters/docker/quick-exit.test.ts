import { expect, test } from 'vitest';
import { createDockerRuntime } from '#adapters/docker/docker-runtime.ts';
import type { Call, EngineApi } from '#adapters/docker/engine-api.ts';
import { clusterId, nodeId } from '#model/ids.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { BASE_SPEC, replicaFrom } from '#test/contract/runtime-contract.ts';

// A start that counted as failed would be repeated, and a one-shot service would then run twice.

test('an exclusive container has started although its cgroup is gone before the engine shows its exit', async () => {
  let inspections = 0;
  const inspect = () => ({
    Id: 'container1',
    Config: { Labels: {} },
    NetworkSettings: { Ports: {} },
    State: { Status: ++inspections > 4 ? 'exited' : 'running', Pid: 0, StartedAt: '2026-01-01T00:00:00Z', ExitCode: 1 },
  });
  const answers: Record<string, () => unknown> = {
    '/containers/json': () => [],
    '/containers/create': () => ({ Id: 'container1' }),
    '/containers/container1/json': inspect,
  };
  const api = { call: async ({ path }: Call) => answers[path]?.() ?? {} } as unknown as EngineApi;
  const runtime = createDockerRuntime({ clusterId: clusterId('c1'), nodeId: nodeId('n1'), log: SILENT_LOG }, { api });
  const replica = { ...replicaFrom({ ...BASE_SPEC, runtime: 'docker', image: 'i' }), exclusive: true };

  const started = await runtime.start(replica, async () => {}, AbortSignal.timeout(50_000));
  expect([started.handle, inspections]).toEqual(['container1', 5]);
  await runtime.close();
});
