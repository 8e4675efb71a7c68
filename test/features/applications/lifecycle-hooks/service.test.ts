import { Readable } from 'node:stream';
import { expect, it } from 'vitest';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { HookRun } from '#driver/replica-hooks.ts';
import { createLifecycleHookService } from '#features/applications/lifecycle-hooks/service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { ExecOptions, Runtime } from '#ports/runtime.ts';
import { wanted } from '#test/core/reconcile/machine.ts';

const { signal } = new AbortController();
const replica = wanted(1, {
  postStart: [{ command: ['register'] }],
  preStop: [{ command: ['fail'] }, { command: ['never'] }],
});

it('runs post_start again after pre_stop but not after a crash, and no hook after a failed one', async () => {
  const facts: object[] = [];
  const commands: string[] = [];
  const exec = async (_id: string, { command }: ExecOptions) => {
    commands.push(...command);
    const output = Readable.from([{ data: Buffer.from('no disk\n') }]);
    return { output, exitCode: Promise.resolve(command[0] === 'fail' ? 3 : 0) };
  };
  const runtime = { exec } as unknown as Runtime;
  const ctx = { driver: { peer: { replicas: () => facts } }, dataKeys: [] } as unknown as FeatureContext;
  const service = createLifecycleHookService(ctx, { fetchImage: async () => {}, flush: async () => {} });
  const start = async (): Promise<void> => {
    const hooks: HookRun[] = [];
    await service.preStart?.(replica, { runtime, signal, onProgress: () => {}, afterStart: (run) => hooks.push(run) });
    for (const run of hooks) await run(signal);
    facts.push({ ...replica, startedAt: 1 });
  };

  await start();
  await start();
  const failure = await service.beforeStop?.(formatReplicaId(replica), replica.spec, runtime, signal);
  await start();
  expect(failure).toBe('pre_stop[0] exited with code 3: no disk');
  expect(commands).toEqual(['register', 'fail', 'register']);
});
