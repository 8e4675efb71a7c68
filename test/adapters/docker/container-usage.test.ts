import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { ContainerUsage } from '#adapters/docker/container-usage.ts';
import type { EngineApi } from '#adapters/docker/engine-api.ts';
import type { CgroupMount } from '#adapters/process/cgroup-fs.ts';

const machine = vi.hoisted(() => ({ mounts: [] as CgroupMount[], group: '' }));
vi.mock('#adapters/process/cgroup-fs.ts', async (original) => ({
  ...(await original<object>()),
  cgroupMounts: () => machine.mounts,
  cgroupsOf: () => new Map(machine.mounts.map(({ controllers }) => [controllers[0], machine.group])),
}));

const GROUP = '/system.slice/docker-c0ffee.scope';

function container(controllers: readonly string[], group = `${GROUP}/init.scope`) {
  const root = mkdtempSync(join(tmpdir(), 'task-org-usage-'));
  vi.useFakeTimers({ toFake: ['performance'] });
  onTestFinished(() => {
    vi.useRealTimers();
    rmSync(root, { recursive: true, force: true });
  });
  machine.group = group;
  machine.mounts = controllers.map((name) => ({
    controllers: [name],
    v2: name === 'v2',
    dir: join(root, name),
    root: '/',
  }));
  const call = vi.fn(async () => ({ State: { Pid: 7 } }));
  const usage = new ContainerUsage({ call } as unknown as EngineApi);
  return {
    call,
    write(controller: string, file: string, text: string): void {
      mkdirSync(join(root, controller, GROUP), { recursive: true });
      writeFileSync(join(root, controller, GROUP, file), `${text}\n`);
    },
    readAfter(ms: number) {
      vi.advanceTimersByTime(ms);
      return usage.read('replica', 'c0ffee', new AbortController().signal);
    },
    end: () => rmSync(root, { recursive: true }),
  };
}

test('on cgroup v2, any number of samples cost the engine one request', async () => {
  const { call, write, readAfter, end } = container(['v2']);
  write('v2', 'cpu.stat', 'usage_usec 0');
  write('v2', 'memory.current', '1000');
  write('v2', 'memory.stat', 'active_anon 600\ninactive_file 300');
  expect(await readAfter(0)).toBeUndefined();
  const expected = { cpuCores: 0.5, memoryBytes: 700, unreclaimableBytes: 600 };
  for (let i = 1; i <= 10; i++) {
    write('v2', 'cpu.stat', `usage_usec ${i * 2_500_000}`);
    expect(await readAfter(5000)).toEqual(expected);
  }
  // A second sampler at nearly the same time.
  expect(await readAfter(1)).toEqual(expected);
  expect(call).toHaveBeenCalledTimes(1);
  end();
  expect(await readAfter(5000)).toBeUndefined();
});

test('a hybrid machine has its counters in the controllers of v1', async () => {
  const { write, readAfter } = container(['v2', 'cpuacct', 'memory']);
  write('cpuacct', 'cpuacct.usage', '0');
  write('memory', 'memory.usage_in_bytes', '1000');
  write('memory', 'memory.stat', 'active_anon 1\ninactive_file 1\ntotal_active_anon 600\ntotal_inactive_file 300');
  await readAfter(0);
  write('cpuacct', 'cpuacct.usage', '2000000000');
  expect(await readAfter(1000)).toEqual({ cpuCores: 2, memoryBytes: 700, unreclaimableBytes: 600 });
});

test('without the memory controller, only the CPU time is known', async () => {
  const { write, readAfter } = container(['v2']);
  write('v2', 'cpu.stat', 'usage_usec 0');
  await readAfter(0);
  expect(await readAfter(1000)).toEqual({ cpuCores: 0, memoryBytes: 0 });
});

test("a process of the same number in another group is not taken for the container's", async () => {
  const { write, readAfter } = container(['v2'], '/user.slice');
  write('v2', 'cpu.stat', 'usage_usec 0');
  await readAfter(0);
  expect(await readAfter(1000)).toBeUndefined();
});
