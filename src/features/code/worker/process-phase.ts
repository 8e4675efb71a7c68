import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { chown, mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setOomScore } from '../../../adapters/host/oom.ts';
import { cgroupPids } from '../../../adapters/process/cgroup-fs.ts';
import {
  replicaCgroups,
  createReplicaCgroup,
  enterCgroup,
  removeCgroup,
  removeParentCgroup,
} from '../../../adapters/process/replica-cgroup.ts';
import { OOM_SCORE } from '../../../model/oom-score.ts';
import { bubblewrapArgs, NOBODY, UNPRIVILEGED } from '../bubblewrap.ts';
import {
  DISK_CHECK,
  isDiskFull,
  KILLED,
  PhaseMonitor,
  type PhaseOutput,
  type PhaseRequest,
  SETUP_MS,
} from './phase.ts';

/** Bubblewrap, the wrapper with its pipelines, and the command's shell. */
const WRAPPER_PROCESSES = 9;
const REPORT_LENGTH = 4096;
const DRAIN_MS = 2000;

/** Waits until it is in its cgroup and has its OOM score. */
const GATE = 'read _ || exit 1; exec "$@"';
/**
 * Descriptor 3 carries progress and 4 the compiled files; the command inherits neither. Its output passes through `cat` because
 * Node's pipes are sockets, which a program cannot reopen as /dev/stdout.
 */
const WRAPPER = `
tar xof - || { ${DISK_CHECK} >&3; exit 1; }
echo started >&3
exec 5>&1
code=$({ { {
  (cd work && exec /bin/sh -c "$1" <../stdin 3>&- 4>&- 5>&- 6>&- 7>&-)
  echo $? >&7
} 2>&1 >&6 | cat >&2; } 6>&1 | cat >&5; } 7>&1)
code=\${code:-${KILLED}}
times >&3
if [ $code != 0 ]; then ${DISK_CHECK} >&3; exit $code; fi
if [ "$2" = true ]; then tar cf - work >&4; fi`;

function kill(pid: number): void {
  try {
    if (pid !== 0) process.kill(pid, 'SIGKILL');
  } catch {
    // It has exited.
  }
}

async function destroyCgroup(dirs: readonly string[]): Promise<void> {
  for (const pid of new Set(dirs.flatMap(cgroupPids))) kill(pid);
  await removeCgroup(dirs);
}

/** Removes what a crashed agent left. */
export async function removeStaleCgroups(owner: string): Promise<void> {
  for (const dirs of replicaCgroups(owner).values()) await destroyCgroup(dirs);
}

/** Sums the output of the shell's `times`. */
function reportedCpuMs(report: string): number | undefined {
  const times = [...report.matchAll(/\b(\d{1,5})m(\d{1,2}\.\d+)s/g)];
  return times.length === 0
    ? undefined
    : times.reduce((sum, [, m, s]) => sum + Number(m) * 60_000 + Number(s) * 1000, 0);
}

async function supervise(
  request: PhaseRequest,
  prefix: readonly string[],
  cwd: string,
  cgroups: readonly string[],
  signal: AbortSignal,
): Promise<PhaseOutput> {
  const { phase, input, keepFiles } = request;
  const monitor = new PhaseMonitor(phase, cgroups);
  const args = ['-c', GATE, 'sh', ...prefix, '/bin/sh', '-c', WRAPPER, 'sh', phase.command, String(keepFiles)];
  const child = spawn('/bin/sh', args, {
    ...UNPRIVILEGED,
    cwd,
    detached: true,
    stdio: ['pipe', 'pipe', 'pipe', 'pipe', 'pipe'],
  });
  await once(child, 'spawn');
  const pid = child.pid ?? 0;
  setOomScore(pid, OOM_SCORE.code);
  const closed = once(child, 'close');
  const stop = (): void => {
    if (child.exitCode === null && child.signalCode === null) kill(-pid);
  };
  let timer = setTimeout(stop, phase.timeoutMs + SETUP_MS);
  child.once('exit', () => {
    monitor.stop();
    kill(-pid);
    clearTimeout(timer);
    // Without a sandbox, a daemon could hold the pipes open for ever.
    if (prefix.length === 0) timer = setTimeout(() => child.stdio.map((pipe) => pipe?.destroy()), DRAIN_MS);
  });
  let report = '';
  for (const pipe of child.stdio) pipe?.on('error', () => {}); // the exit code tells
  child.stdout.on('data', (data: Buffer) => monitor.write('stdout', data));
  child.stderr.on('data', (data: Buffer) => monitor.write('stderr', data));
  child.stdio[4]?.on('data', (data: Buffer) => monitor.write('files', data));
  child.stdio[3]?.on('data', (data: Buffer) => {
    report = (report + data).slice(0, REPORT_LENGTH);
    if (report.startsWith('started')) monitor.start();
  });
  for (const reason of [signal, monitor.exceeded]) reason.addEventListener('abort', stop);
  try {
    await enterCgroup(cgroups, pid);
    signal.throwIfAborted();
    child.stdin.write('\n');
    child.stdin.end(input);
    await closed;
    signal.throwIfAborted();
    const output = monitor.finish(child.exitCode ?? KILLED, isDiskFull(report), reportedCpuMs(report));
    // The program cannot signal bubblewrap itself, so this was a shutdown or an operator.
    if (prefix.length > 0 && child.signalCode !== null && output.result.limit === null)
      throw new Error(`the sandbox was ended by ${child.signalCode}`);
    return output;
  } finally {
    stop();
    monitor.stop();
    clearTimeout(timer);
  }
}

/** Runs a phase with this machine's own programs. `owner` names the parent cgroup. */
export async function runProcessPhase(
  owner: string,
  sandboxed: boolean,
  request: PhaseRequest,
  signal: AbortSignal,
): Promise<PhaseOutput> {
  const { memoryBytes, diskBytes } = request.phase;
  const processes = request.phase.processes + WRAPPER_PROCESSES;
  const cgroup = createReplicaCgroup(owner, randomUUID(), { cpus: 1, pins: undefined, memoryBytes });
  const dirs = cgroup?.dirs ?? [];
  let scratch: string | undefined;
  try {
    const pidsMax = dirs.map((dir) => join(dir, 'pids.max')).find((path) => existsSync(path));
    if (pidsMax) await writeFile(pidsMax, String(processes));
    if (sandboxed) {
      const prefix = ['bwrap', ...bubblewrapArgs(diskBytes), 'prlimit', '--core=0'];
      if (!pidsMax) prefix.push(`--nproc=${processes}`);
      if (!cgroup || cgroup.unmet.includes('memory')) prefix.push(`--as=${memoryBytes}`);
      return await supervise(request, prefix, '/', dirs, signal);
    }
    scratch = await mkdtemp(join(tmpdir(), `${owner}-`));
    if (UNPRIVILEGED.uid !== undefined) await chown(scratch, NOBODY, NOBODY);
    return await supervise(request, [], scratch, dirs, signal);
  } finally {
    await destroyCgroup(dirs);
    removeParentCgroup(owner);
    if (scratch) await rm(scratch, { recursive: true, force: true });
  }
}
