import { Readable } from 'node:stream';
import { expect, test } from 'vitest';
import { containerBody } from '#adapters/docker/container-spec.ts';
import { createDockerRuntime } from '#adapters/docker/docker-runtime.ts';
import { CALL_TIMEOUT_MS, type Call, type EngineApi } from '#adapters/docker/engine-api.ts';
import { clusterId, nodeId } from '#model/ids.ts';
import { SILENT_LOG } from '#ports/log.ts';
import type { RuntimeEvent } from '#ports/runtime.ts';
import { BASE_SPEC, replicaFrom } from '#test/contract/runtime-contract.ts';

// An engine tells an end before its listing shows it (moby, daemon/monitor.go: the event is logged before CheckpointTo).

test('an end of which an event has told is not taken back by a listing that comes late', async () => {
  const owner = { clusterId: clusterId('c1'), nodeId: nodeId('n1') };
  const body = containerBody(owner, replicaFrom({ ...BASE_SPEC, runtime: 'docker', image: 'i' }), undefined);
  const { Labels } = body as { Labels: Record<string, string> };
  const shown = { Id: 'container1', Labels, State: 'running', Status: 'Up 2 seconds' };
  const died = { Action: 'die', timeNano: 1, Actor: { ID: shown.Id, Attributes: { ...Labels, exitCode: '7' } } };
  const answers: Record<string, () => unknown> = {
    '/containers/json': () => [{ ...shown }],
    '/containers/container1/json': () => ({ State: { StartedAt: '2026-01-01T00:00:00Z', Pid: 0 } }),
  };
  const engine = {
    call: async ({ path }: Call) => answers[path]?.() ?? {},
    stream: async () => Readable.from([Buffer.from(`${JSON.stringify(died)}\n`)]),
  } as unknown as EngineApi;
  const runtime = createDockerRuntime({ ...owner, log: SILENT_LOG }, { api: engine });
  const signal = AbortSignal.timeout(50_000);
  const state = async (): Promise<unknown> =>
    (await runtime.list(signal)).map(({ running, exitCode }) => ({ running, exitCode }));

  expect(await state()).toEqual([{ running: true, exitCode: null }]);
  const told = await new Promise<RuntimeEvent>((resolve) => void runtime.events(resolve, signal));
  expect(told).toMatchObject({ type: 'exited', exitCode: 7 });
  expect(await state()).toEqual([{ running: false, exitCode: 7 }]);
  Object.assign(shown, { State: 'exited', Status: 'Exited (7) 1 second ago' });
  expect(await state()).toEqual([{ running: false, exitCode: 7 }]);
  // Started again by hand: the listing is believed from now on.
  Object.assign(shown, { State: 'running', Status: 'Up 1 second' });
  expect(await state()).toEqual([{ running: true, exitCode: null }]);
  await runtime.close();
});

test('lists the containers of a starved engine, which takes a minute for /info', async () => {
  const engine = {
    async call({ path, timeoutMs = CALL_TIMEOUT_MS }: Call) {
      if (path === '/info' && timeoutMs < 60_000) throw new Error('no answer');
      return path === '/containers/json' ? [] : {};
    },
  } as unknown as EngineApi;
  const owner = { clusterId: clusterId('c1'), nodeId: nodeId('n1') };
  const runtime = createDockerRuntime({ ...owner, log: SILENT_LOG }, { api: engine });
  expect(await runtime.list(AbortSignal.timeout(50_000))).toEqual([]);
  await runtime.close();
});
