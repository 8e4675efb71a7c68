import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { createDockerRuntime } from '#adapters/docker/docker-runtime.ts';
import { openDockerSandbox } from '#adapters/docker/docker-sandbox.ts';
import { type Call, EngineApi as RuntimeApi } from '#adapters/docker/engine-api.ts';
import { killTarget } from '#adapters/process/kill-target.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import { clusterId, nodeId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { SILENT_LOG } from '#ports/log.ts';
import type { Runtime } from '#ports/runtime.ts';
import { EngineApi } from '#test/fixtures/plain-engine-api.ts';
import { socketProxy, testEngine } from '#test/fixtures/docker-engine.ts';
import { BUSYBOX, importBusybox } from '#test/fixtures/images.ts';
import { BASE_SPEC, replicaFrom, LOOP, nextEvent, run, runtimeContract, text } from '../runtime-contract.ts';
import { lives } from '../runtime-process-bed.ts';
import { sandboxContract } from '../sandbox-contract.ts';
import { imageSettingsContract } from '../image-settings-contract.ts';
import { subPathContract } from '../sub-path-contract.ts';
import { keptFilesContract } from '../kept-files-contract.ts';
import { lacks, skipWithoutEngine } from '#test/fixtures/prerequisites.ts';

const engine = await testEngine([
  '--bip',
  '10.99.0.1/24',
  '--cgroup-parent',
  '/x/y/ct',
  '--exec-opt',
  'native.cgroupdriver=cgroupfs',
]);
const SIGNAL = (): AbortSignal => AbortSignal.timeout(50_000);

if (engine === undefined) skipWithoutEngine('the Docker runtime');
else {
  const { socketPath, daemon } = engine;
  const owner = { clusterId: clusterId(`c${process.pid}${Date.now()}`), nodeId: nodeId('nodeA') };
  const open = (over: Partial<typeof owner> = {}, socket = socketPath): Runtime =>
    createDockerRuntime({ ...owner, ...over, socketPath: socket, log: SILENT_LOG });
  const spec = (script: string, over: Partial<TaskSpec> = {}): TaskSpec => ({
    ...BASE_SPEC,
    runtime: 'docker',
    image: BUSYBOX,
    command: ['sh', '-c', script],
    ...over,
  });
  const api = new EngineApi(socketPath);

  beforeAll(() => importBusybox(socketPath));
  afterAll(async () => {
    api.close();
    await engine.stop();
  });

  runtimeContract('docker', () => ({ open: () => open(), spec }));
  imageSettingsContract({ socketPath, owner, spec });
  subPathContract({ socketPath, owner, spec });
  keptFilesContract({
    open: () => open(),
    spec,
    containers: async (task) => {
      const filters = encodeURIComponent(JSON.stringify({ label: [`org.task-org.task=${task}`] }));
      return ((await api.call('GET', `/containers/json?all=1&filters=${filters}`)) as unknown[]).length;
    },
  });
  sandboxContract('docker', () => ({
    open: async () => openDockerSandbox({ ...owner, socketPath, log: SILENT_LOG }),
    machine: () => open(),
    spec,
    server: (port) => spec(`echo hi > /tmp/index.html; exec httpd -f -p ${port} -h /tmp`),
  }));

  describe('docker runtime', () => {
    const using = async (work: (runtime: Runtime) => Promise<void>): Promise<void> => {
      const runtime = open();
      try {
        await work(runtime);
      } finally {
        for (const replica of await runtime.list(SIGNAL())) await runtime.kill(replica.replicaId, SIGNAL());
        await runtime.close();
      }
    };
    const inspect = async (id: string): Promise<Record<string, never>> =>
      (await api.call('GET', `/containers/${id}/json`)) as Record<string, never>;

    test('an image that is not there is named, with what to do', () =>
      using(async (runtime) => {
        const replica = replicaFrom(spec('true', { image: 'taskorg-test/none:9' }));
        await expect(runtime.prepare(replica, SIGNAL())).rejects.toMatchObject({
          code: 'image_missing',
          hint: expect.stringContaining('taskorg-test/none:9'),
        });
        await expect(runtime.start(replica, async () => {}, SIGNAL())).rejects.toMatchObject({ code: 'image_missing' });
        expect(await runtime.images(SIGNAL())).toContain(BUSYBOX);
      }));

    test('an engine with SELinux is asked to label replicated volumes, their parts and work directories, but no host path', async () => {
      const withSelinux = new RuntimeApi(socketPath);
      const ask = withSelinux.call.bind(withSelinux);
      withSelinux.call = async <T>(call: Call): Promise<T> => {
        const answer = await ask<T>(call);
        return call.path === '/info' ? { ...answer, SecurityOptions: ['name=selinux'] } : answer;
      };
      const runtime = createDockerRuntime({ ...owner, log: SILENT_LOG }, { api: withSelinux });
      const [dataRoot = '', workDirectory = '', host = ''] = [1, 2, 3].map(() =>
        mkdtempSync(join(tmpdir(), 'labels-')),
      );
      const volumes = [
        { name: 'whole', path: '/whole', readOnly: false },
        { name: 'parts', path: '/part', readOnly: true, subPath: 'a' },
      ];
      const binds = [
        { source: workDirectory, target: '/work' },
        { source: host, target: '/host' },
      ];
      const replica = { ...replicaFrom(spec(LOOP, { volumes, binds })), dataRoot, ownBinds: [workDirectory] };
      onTestFinished(async () => {
        await runtime.kill(formatReplicaId(replica), SIGNAL());
        await runtime.close();
        for (const dir of [dataRoot, workDirectory, host]) rmSync(dir, { recursive: true });
      });
      const { observed } = await run(runtime, replica);
      const mounts = (await inspect(observed.handle)).Mounts as unknown as Record<string, string>[];
      expect(Object.fromEntries(mounts.map(({ Destination, Mode }) => [Destination, Mode]))).toEqual({
        '/whole': 'z',
        '/part': 'ro,z',
        '/work': 'rw,z',
        '/host': '',
      });
    });

    test('no engine: no_runtime', async () => {
      const runtime = createDockerRuntime({ ...owner, socketPath: '/nonexistent/docker.sock', log: SILENT_LOG });
      await expect(runtime.connect(SIGNAL())).rejects.toMatchObject({ code: 'no_runtime', retryable: true });
      await runtime.close();
    });

    test('a new volume is filled from the image, and one that comes from a backup is as it was there', () =>
      using(async (runtime) => {
        for (const [name, ready] of [
          ['new', undefined],
          ['restored', Promise.resolve()],
        ] as const) {
          const replica = replicaFrom(spec(LOOP, { volumes: [{ name, path: '/etc', readOnly: false }] }));
          await runtime.start(replica, async () => {}, SIGNAL(), ready);
          const [volume] = await runtime.dataParts(replica, SIGNAL());
          expect(readdirSync(volume?.path ?? '').includes('passwd')).toBe(name === 'new');
          await runtime.kill(formatReplicaId(replica), SIGNAL());
          await api.call('DELETE', `/volumes/taskorg-${owner.clusterId.slice(0, 8)}-contract.0-${name}`);
        }
      }));

    test('every field of the specification reaches the engine, and nothing of the host does', () =>
      using(async (runtime) => {
        const replica = replicaFrom(
          spec(LOOP, {
            args: ['a0'],
            env: { X: 'y=z' },
            workdir: '/tmp',
            user: '65534',
            cpus: 0.5,
            memoryBytes: 64 * 2 ** 20,
            stopSignal: 'SIGINT',
            ports: [{ container: 80, host: 0, protocol: 'tcp' }],
            volumes: [{ name: 'vol', path: '/data', readOnly: false }],
          }),
        );
        const { observed } = await run(runtime, replica);
        const { Config, HostConfig, Name } = (await inspect(observed.handle)) as unknown as {
          Config: Record<string, unknown>;
          HostConfig: Record<string, unknown>;
          Name: string;
        };
        expect(Name).toMatch(/^\/taskorg-contract-0-[0-9a-f]{6,12}$/);
        expect(Config).toMatchObject({
          Entrypoint: ['sh', '-c', LOOP],
          Cmd: ['a0'],
          WorkingDir: '/tmp',
          User: '65534',
          StopSignal: 'SIGINT',
          Env: expect.arrayContaining([
            'X=y=z',
            'TASKORG_TASK=contract',
            'TASKORG_SLOT=0',
            `TASKORG_GENERATION=1.${replica.generation.g}`,
          ]),
          Labels: expect.objectContaining({
            'org.task-org.cluster': owner.clusterId,
            'org.task-org.node': 'nodeA',
            'org.task-org.copy': formatReplicaId(replica),
          }),
        });
        expect(HostConfig).toMatchObject({
          NanoCpus: 5e8,
          Memory: 64 * 2 ** 20,
          Privileged: false,
          RestartPolicy: { Name: 'no' },
          LogConfig: { Type: 'json-file', Config: { 'max-size': '10m', 'max-file': '2' } },
          Mounts: [
            { Type: 'volume', Source: `taskorg-${owner.clusterId.slice(0, 8)}-contract.0-vol`, Target: '/data' },
          ],
        });
        expect(HostConfig).toMatchObject({ PidMode: '' });
        expect(HostConfig.Binds ?? []).toEqual([]);
        expect(observed.ports).toEqual([{ container: 80, host: expect.any(Number), protocol: 'tcp' }]);
        expect(observed.ports[0]?.host).toBeGreaterThan(0);
        await runtime.kill(observed.replicaId, SIGNAL());
        await api.call('DELETE', `/volumes/taskorg-${owner.clusterId.slice(0, 8)}-contract.0-vol`);
      }));

    test('a whole number of cores is pinned, to the least used ones', () =>
      using(async (runtime) => {
        const ids = [];
        for (const _ of [1, 2]) ids.push((await run(runtime, replicaFrom(spec(LOOP, { cpus: 1 })))).observed.handle);
        const sets = await Promise.all(
          ids.map(
            async (id) =>
              ((await inspect(id)) as unknown as { HostConfig: { CpusetCpus: string } }).HostConfig.CpusetCpus,
          ),
        );
        expect(sets.every((set) => /^\d+$/.test(set))).toBe(true);
        if (((await api.call('GET', '/info')) as { NCPU: number }).NCPU > 1) expect(new Set(sets).size).toBe(2);
      }));

    test('containers of another node on the same engine are not ours', () =>
      using(async (runtime) => {
        const other = open({ nodeId: nodeId('nodeB') });
        const replica = replicaFrom(spec(LOOP));
        const [a, b] = [await run(runtime, replica), await run(other, replica)];
        expect(a.observed.handle).not.toBe(b.observed.handle);
        expect((await runtime.list(SIGNAL())).map((c) => c.handle)).toEqual([a.observed.handle]);
        await other.kill(b.observed.replicaId, SIGNAL());
        expect((await runtime.list(SIGNAL()))[0]?.running).toBe(true);
        await other.close();
      }));

    test('what was registered before the start kills without the engine, the first replica too', () =>
      using(async (runtime) => {
        const replica = replicaFrom(spec(LOOP));
        const end = nextEvent(runtime, (e) => e.type === 'exited' && e.replicaId === formatReplicaId(replica));
        const { targets } = await run(runtime, replica);
        const [first] = targets;
        expect(first?.type).toBe('cgroup');
        expect(first && (await killTarget(first))).toBe(true);
        expect(await end.event).toMatchObject({ exitCode: 137 });
        end.close();
      }));

    test("a service's container has its container_name, and a later agent does not start it a second time", () =>
      using(async (runtime) => {
        const replica = replicaFrom(spec(LOOP, { stack: 'named', service: 'web', containerName: 'named-web-1' }));
        const { handle } = (await run(runtime, replica)).observed;
        expect(await inspect(handle)).toMatchObject({ Name: '/named-web-1' });
        const later = open();
        onTestFinished(() => later.close());
        expect((await run(later, replica)).observed.handle).toBe(handle);
      }));

    test('what a replica that lost has written is set aside: stopped, out of the listing, and whole', () =>
      using(async (runtime) => {
        const replica = replicaFrom(spec('echo written > /file; echo ready; sleep 60'));
        const started = (await run(runtime, replica)).observed;
        const logs = runtime.logs(started.replicaId, { follow: true, tail: -1, timestamps: false }, SIGNAL());
        for await (const chunk of logs) if (Buffer.from(chunk.data).toString().includes('ready')) break;
        await runtime.stop(started.replicaId, { stopSignal: 'SIGTERM', graceMs: 100, keep: true }, SIGNAL());
        expect(await runtime.list(SIGNAL())).toEqual([]);
        const kept = (await inspect(started.handle)) as unknown as { Name: string; State: { Running: boolean } };
        expect(kept).toMatchObject({ Name: expect.stringMatching(/^\/taskorg-branch-/), State: { Running: false } });
        const changes = (await api.call('GET', `/containers/${started.handle}/changes`)) as { Path: string }[];
        expect(changes.map((c) => c.Path)).toContain('/file');
        // The same replica may run here again: nothing of the branch is in its way.
        const again = (await run(runtime, replica)).observed;
        expect(again.handle).not.toBe(started.handle);
        // And may lose again: replicas are counted anew after each partition.
        await runtime.stop(again.replicaId, { stopSignal: 'SIGTERM', graceMs: 100, keep: true }, SIGNAL());
        expect(await runtime.list(SIGNAL())).toEqual([]);
        for (const { handle } of [started, again]) {
          expect(await inspect(handle)).toMatchObject({ State: { Running: false } });
          await api.call('DELETE', `/containers/${handle}?force=true`);
        }
      }));

    test('a replica over its memory limit is told as such', () =>
      using(async (runtime) => {
        // containerd watches a container's memory only once it has started, so the allocation waits for that.
        const script = 'until [ -e /go ]; do sleep 0.05; done; x=a; while :; do x=$x$x; done';
        const replica = replicaFrom(spec(script, { memoryBytes: 32 * 2 ** 20 }));
        const end = nextEvent(runtime, (e) => e.type === 'exited' && e.replicaId === formatReplicaId(replica));
        const { observed } = await run(runtime, replica);
        const exec = await api.call('POST', `/containers/${observed.handle}/exec`, { Cmd: ['touch', '/go'] });
        await api.call('POST', `/exec/${(exec as { Id: string }).Id}/start`, { Detach: true });
        expect(await end.event).toMatchObject({ exitCode: 137, oomKilled: true });
        end.close();
      }));

    test('a terminal: its size, and one stream', () =>
      using(async (runtime) => {
        const { observed } = await run(runtime, replicaFrom(spec(LOOP)));
        const session = await runtime.exec(
          observed.replicaId,
          {
            command: ['sh'],
            env: {},
            tty: true,
            interactive: true,
            user: '',
            workdir: '/tmp',
            size: { columns: 99, rows: 33 },
          },
          SIGNAL(),
        );
        await session.write(Buffer.from('pwd; stty size; exit 4\n'));
        expect(await text(session.output)).toMatch(/\/tmp[\s\S]*33 99/);
        expect(await session.exitCode).toBe(4);
      }));

    test('without its engine a container still gets its stop signal, and is removed when the engine returns', async () => {
      const proxy = await socketProxy(socketPath);
      const runtime = open({}, proxy.path);
      try {
        await runtime.list(SIGNAL());
        const script = 'trap "exit 7" USR1; echo ready; while :; do sleep 1 & wait; done';
        const { observed } = await run(runtime, replicaFrom(spec(script, { stopSignal: 'SIGUSR1' })));
        const logs = () =>
          text(runtime.logs(observed.replicaId, { follow: false, tail: 1, timestamps: false }, SIGNAL()));
        await expect.poll(logs).toContain('ready');
        proxy.close();
        await runtime.stop(observed.replicaId, { stopSignal: 'SIGTERM', graceMs: 40_000 }, SIGNAL());
        await runtime.kill(observed.replicaId, SIGNAL());
        expect(await api.call('POST', `/containers/${observed.handle}/wait`)).toMatchObject({ StatusCode: 7 });
        await proxy.open();
        await expect.poll(() => inspect(observed.handle).catch(() => 'gone')).toBe('gone');
      } finally {
        await runtime.close();
        proxy.close();
      }
    });

    test('the engine goes and comes back: down, up, and the end that was missed meanwhile', async () => {
      const proxy = await socketProxy(socketPath);
      const runtime = open({}, proxy.path);
      const away = open();
      const replica = replicaFrom(spec(LOOP));
      const [down, up, exited] = (['down', 'up', 'exited'] as const).map((type) =>
        nextEvent(runtime, (event) => event.type === type),
      );
      try {
        const { observed } = await run(runtime, replica);
        proxy.close();
        await down?.event;
        await expect(runtime.list(SIGNAL())).rejects.toMatchObject({ code: 'no_runtime' });
        await api.call('POST', `/containers/${observed.handle}/kill`);
        await proxy.open();
        await up?.event;
        expect(await exited?.event).toMatchObject({ replicaId: observed.replicaId, exitCode: 137, oomKilled: false });
      } finally {
        for (const each of [down, up, exited]) each?.close();
        await away.kill(formatReplicaId(replica), SIGNAL());
        await runtime.close();
        await away.close();
        proxy.close();
      }
    });

    test.skipIf(lacks('own-engine'))(
      'a start that a hanging engine still owes is not called dead, and leaves nothing',
      () =>
        using(async (runtime) => {
          const replica = replicaFrom(spec(LOOP));
          const registered = Promise.withResolvers<void>();
          const starting = runtime.start(
            replica,
            async () => {
              daemon?.kill('SIGSTOP');
              registered.resolve();
            },
            SIGNAL(),
          );
          const refused = expect(starting).rejects.toMatchObject({ code: 'aborted' });
          try {
            await registered.promise;
            const kill = runtime.kill(formatReplicaId(replica), AbortSignal.timeout(1500));
            await expect(kill).rejects.toMatchObject({ code: 'aborted' });
          } finally {
            daemon?.kill('SIGCONT');
          }
          await refused;
          await runtime.kill(formatReplicaId(replica), SIGNAL());
          expect(await runtime.list(SIGNAL())).toEqual([]);
        }),
    );

    test.skipIf(lacks('own-engine'))('an engine that hangs: stop ends by the cgroup', () =>
      using(async (runtime) => {
        const { observed } = await run(runtime, replicaFrom(spec(LOOP)));
        daemon?.kill('SIGSTOP');
        try {
          const options = { stopSignal: 'SIGTERM', graceMs: 500 };
          await runtime.stop(observed.replicaId, options, AbortSignal.timeout(15_000));
        } finally {
          daemon?.kill('SIGCONT');
        }
      }),
    );

    test.skipIf(lacks('own-engine'))(
      'an engine that hangs: kill leaves no process, and the container goes when it answers',
      () =>
        using(async (runtime) => {
          const { observed } = await run(runtime, replicaFrom(spec(LOOP)));
          const pid = ((await inspect(observed.handle)) as unknown as { State: { Pid: number } }).State.Pid;
          daemon?.kill('SIGSTOP');
          try {
            await runtime.kill(observed.replicaId, SIGNAL());
            expect(lives(pid)).toBe(false);
          } finally {
            daemon?.kill('SIGCONT');
          }
          await runtime.kill(observed.replicaId, SIGNAL());
          expect(await runtime.list(SIGNAL())).toEqual([]);
        }),
    );
  });
}
