import { addAbortSignal } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import type Docker from 'dockerode';
import { demultiplex } from '#adapters/docker/demux.ts';
import { dockerClient } from '#adapters/docker/docker-client.ts';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { enclosingCgroups } from '#adapters/process/enclosing-cgroups.ts';
import { cgroupUsage } from '#adapters/process/replica-cgroup.ts';
import type { LogChunk } from '#ports/runtime.ts';
import { NOBODY } from '../bubblewrap.ts';
import type { Phase } from '../model.ts';
import { COLLECT_OUTPUTS } from './output-files.ts';
import {
  DISK_CHECK,
  isDiskFull,
  KILLED,
  PhaseMonitor,
  type PhaseOutput,
  type PhaseRequest,
  SETUP_MS,
} from './phase.ts';
import { runtimeEnvironment, withCore } from './runtime-limits.ts';

const OWNER_LABEL = 'task-org.code';
/** The container's first process, and the threads that the engine needs for an exec. */
const WRAPPER_PROCESSES = 12;

/** The first process only sleeps: it keeps the cgroup measurable after the command, and ends the container if the agent dies. */
function containerOptions(owner: string, image: Docker.ImageInspectInfo, phase: Phase): Docker.ContainerCreateOptions {
  // An image's volumes would otherwise be unlimited disk space.
  const writable = ['/sandbox', '/tmp', ...Object.keys(image.Config?.Volumes ?? {})];
  const imageSets = (name: string) => image.Config?.Env?.some((entry) => entry.startsWith(`${name}=`));
  const limits = Object.entries(runtimeEnvironment(phase)).filter(([name]) => !imageSets(name));
  return {
    Image: image.Id,
    Entrypoint: ['sleep'],
    Cmd: [String(Math.ceil((phase.timeoutMs + 2 * SETUP_MS) / 1000))],
    User: `${NOBODY}:${NOBODY}`,
    Env: ['HOME=/tmp', ...limits.map(([name, value]) => `${name}=${value}`)],
    WorkingDir: '/',
    Labels: { [OWNER_LABEL]: owner },
    Healthcheck: { Test: ['NONE'] },
    HostConfig: {
      AutoRemove: true,
      NetworkMode: 'none',
      ReadonlyRootfs: true,
      CapDrop: ['ALL'],
      SecurityOpt: ['no-new-privileges'],
      Memory: phase.memoryBytes,
      MemorySwap: phase.memoryBytes,
      NanoCpus: 1e9,
      OomScoreAdj: 1000,
      PidsLimit: phase.processes + WRAPPER_PROCESSES,
      ShmSize: phase.diskBytes,
      Ulimits: [{ Name: 'core', Soft: 0, Hard: 0 }],
      Tmpfs: Object.fromEntries(writable.map((path) => [path, `exec,mode=1777,size=${phase.diskBytes}`])),
      LogConfig: { Type: 'none', Config: {} },
    },
  };
}

/** Empty when the engine runs on another kernel or in another PID namespace. */
const cgroupDirs = ({ Id, State }: Docker.ContainerInspectInfo): string[] =>
  enclosingCgroups(State.Pid, Id).map(({ dir }) => dir);

interface Exec {
  readonly script: string;
  readonly args?: readonly string[];
  readonly input?: Buffer | Promise<Buffer>;
  readonly onOutput: (chunk: LogChunk) => void;
}

async function exec(
  container: Docker.Container,
  signal: AbortSignal,
  { script, args = [], input, onOutput }: Exec,
): Promise<number> {
  const Cmd = ['/bin/sh', '-c', `cd /sandbox || exit; ${script}`, 'sh', ...args];
  const handle = await container.exec({
    Cmd,
    AttachStdin: input !== undefined,
    AttachStdout: true,
    AttachStderr: true,
  });
  const stream = addAbortSignal(signal, await handle.start({ hijack: true, Detach: false, Tty: false }));
  if (input) void Promise.resolve(input).then((bytes) => stream.end(bytes));
  for await (const chunk of demultiplex(stream)) onOutput(chunk);
  for (;;) {
    const { Running, ExitCode } = await handle.inspect();
    if (!Running && ExitCode !== null) return ExitCode;
    await delay(20, undefined, { signal });
  }
}

/** For an engine whose cgroups this peer cannot read. */
const engineCpuMs = (container: Docker.Container): Promise<number | undefined> =>
  container.stats({ stream: false, 'one-shot': true }).then(
    (stats) => stats.cpu_stats?.cpu_usage?.total_usage / 1e6 || undefined,
    () => undefined,
  );

async function supervise(
  container: Docker.Container,
  request: PhaseRequest,
  core: number,
  cancel: AbortSignal,
): Promise<PhaseOutput> {
  const { phase, input, keep } = request;
  // Not at creation: an engine in a virtual machine or without the cpuset controller would refuse the container.
  await container.update({ CpusetCpus: String(core) }).catch(() => {});
  const cgroups = cgroupDirs(await container.inspect());
  const monitor = new PhaseMonitor(request, cgroups, () => cgroupUsage(cgroups).cpuMs ?? engineCpuMs(container));
  const signal = AbortSignal.any([cancel, monitor.exceeded]);
  const run = (step: Exec) => exec(container, signal, step);
  try {
    let code = await run({
      script: 'tar xof -; code=$?; cat >/dev/null; exit $code',
      input,
      onOutput: ({ data }) => monitor.write('stderr', data),
    });
    // The first byte marks the start, so that the engine's delay does not count against the time limit.
    let isMarked = false;
    const started = Promise.withResolvers<Buffer>();
    if (code === 0)
      code = await run({
        script: 'cd work && echo && read _ && exec /bin/sh -c "$1" <../stdin',
        args: [phase.command],
        input: started.promise,
        onOutput: ({ stream, data }) => {
          if (isMarked || stream !== 'stdout') return monitor.write(stream, data);
          isMarked = true;
          void monitor.start().then(() => started.resolve(Buffer.from('\n')));
        },
      });
    monitor.stop();
    await monitor.measureCpu();
    const collect = (script: string, args: readonly string[]) =>
      run({
        script,
        args,
        onOutput: ({ stream, data }) => monitor.write(stream === 'stdout' ? 'files' : stream, data),
      });
    if (keep === 'all') code ||= await collect('tar cf - work', []);
    else if (keep.length > 0 && (code === 0 || monitor.kernelLimit(false) === null)) {
      const collected = await collect(COLLECT_OUTPUTS, keep);
      code ||= collected;
    }
    let report = '';
    if (code !== 0 && monitor.kernelLimit(false) === null)
      await run({
        script: DISK_CHECK,
        onOutput: ({ data }) => {
          report = (report + Buffer.from(data)).slice(0, 4096);
        },
      });
    return monitor.finish(code, isDiskFull(report));
  } catch (error) {
    if (!monitor.exceeded.aborted) throw error;
    await monitor.measureCpu();
    return monitor.finish(KILLED, false);
  } finally {
    monitor.stop();
  }
}

/** Resolves the image once, so that both phases and the cache key use the same version. */
export async function containerSandbox(owner: string, reference: string, signal: AbortSignal) {
  const docker = dockerClient(new EngineApi());
  const image = await docker.getImage(reference).inspect();
  const run = async (request: PhaseRequest): Promise<PhaseOutput> => {
    signal.throwIfAborted();
    const container = await docker.createContainer(containerOptions(owner, image, request.phase));
    try {
      await container.start();
      return await withCore((core) => supervise(container, request, core, signal));
    } finally {
      // On failure it expires by itself.
      await container.remove({ force: true, v: true }).catch(() => {});
    }
  };
  return { toolchain: image.Id, run };
}
