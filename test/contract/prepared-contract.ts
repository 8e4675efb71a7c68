import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test } from 'vitest';
import { replicatedPath } from '../../src/adapters/docker/container-data.ts';
import { formatReplicaId } from '../../src/core/reconcile/replica-id.ts';
import type { DesiredReplica } from '../../src/core/reconcile/types.ts';
import type { TaskSpec } from '../../src/model/task-spec.ts';
import type { Runtime } from '../../src/ports/runtime.ts';
import { replicaFrom, run, text } from './runtime-contract.ts';

const SIGNAL = (): AbortSignal => AbortSignal.timeout(50_000);
const POLL = { timeout: 20_000 };

interface Bed {
  open(): Runtime;
  spec(script: string, fields?: Partial<TaskSpec>): TaskSpec;
  /** Of this task, running or not. */
  containers(taskId: string): Promise<readonly { Id: string; State: string }[]>;
}

export function preparedContract({ open, spec, containers }: Bed): void {
  async function prepare(replica: DesiredReplica) {
    const [runtime, withdrawal] = [open(), new AbortController()];
    onTestFinished(async () => {
      await runtime.kill(formatReplicaId(replica), SIGNAL());
      await runtime.close();
    });
    await runtime.createAhead?.(replica, withdrawal.signal);
    const found = await containers(replica.taskId);
    const output = (): Promise<string> =>
      text(runtime.logs(formatReplicaId(replica), { follow: true, tail: 10, timestamps: false }, SIGNAL()));
    return { runtime, withdrawal, found, id: found[0]?.Id, output };
  }

  function replicated(script: string, path: string) {
    const dataRoot = mkdtempSync(join(tmpdir(), 'toprepared-'));
    onTestFinished(() => rmSync(dataRoot, { recursive: true }));
    const replica = { ...replicaFrom(spec(script, { volumes: [{ name: 'd', path, readOnly: false }] })), dataRoot };
    return { replica, dataRoot };
  }

  describe('containers that are created ahead', () => {
    test('one is no replica until a start takes it, and a withdrawal then leaves it alone', async () => {
      const replica = replicaFrom(spec('sleep 100'));
      const { runtime, withdrawal, found, id } = await prepare(replica);
      expect(found).toMatchObject([{ State: 'created' }]);
      expect(await runtime.list(SIGNAL())).toEqual([]);
      await runtime.keepStopped?.(() => true);
      expect((await run(runtime, replica)).observed.handle).toBe(id);
      await runtime.keepStopped?.(() => false);
      withdrawal.abort();
      expect(await open().list(SIGNAL())).toMatchObject([{ handle: id, running: true }]);
    });

    test('one is removed when it is withdrawn, and by the next agent', async () => {
      const replica = replicaFrom(spec('sleep 100'));
      (await prepare(replica)).withdrawal.abort();
      await expect.poll(() => containers(replica.taskId), POLL).toEqual([]);
      expect((await prepare(replica)).found).toHaveLength(1);
      expect(await open().list(SIGNAL())).toEqual([]);
      expect(await containers(replica.taskId)).toEqual([]);
    });

    test('a start that differs gets a new container', async () => {
      const replica = replicaFrom(spec('echo $A', { env: { A: 'expected' } }));
      const { runtime, output } = await prepare(replica);
      await run(runtime, { ...replica, spec: { ...replica.spec, env: { A: 'assigned' } } });
      expect(await output()).toBe('assigned\n');
      expect(await containers(replica.taskId)).toHaveLength(1);
    });

    test('a replicated volume is not touched before the start, which sees what has been mounted since', async () => {
      const { replica, dataRoot } = replicated('cat /data/file', '/data');
      const { runtime, id, output } = await prepare(replica);
      expect(readdirSync(dataRoot)).toEqual([]);
      const directory = replicatedPath(replica, 'd') ?? '';
      mkdirSync(directory, { recursive: true });
      writeFileSync(join(directory, 'file'), 'mounted');
      expect((await run(runtime, replica)).observed.handle).toBe(id);
      expect(await output()).toBe('mounted');
    });

    test('an empty replicated volume is still filled from the image', async () => {
      const { replica } = replicated('echo filled', '/bin');
      const { runtime, found, output } = await prepare(replica);
      expect(found).toHaveLength(1);
      await run(runtime, replica);
      expect(await output()).toBe('filled\n');
    });

    test('none is created with a volume of the engine', async () => {
      const replica = replicaFrom(spec('true', { volumes: [{ name: 'd', path: '/data', readOnly: false }] }));
      expect((await prepare(replica)).found).toEqual([]);
    });
  });
}
