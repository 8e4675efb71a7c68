import { readlink } from 'node:fs/promises';
import { resolve as resolvePath } from 'node:path';
import { PassThrough, type Readable, Transform, type TransformCallback, type Writable } from 'node:stream';
import { TaskOrgError } from '#model/errors.ts';
import { OOM_SCORE } from '#model/oom-score.ts';
import { quoteWord } from '#model/shell-words.ts';
import type { ExecOptions, ExecSession, LogChunk } from '#ports/runtime.ts';
import { readOomScore } from '../host/oom.ts';
import { findCommand, findSystemTool } from './command-path.ts';
import { enterCgroup } from './replica-cgroup.ts';
import { fullEnv, type ReplicaRecord } from './replica-record.ts';
import { launchBeside, signalNumber } from './launcher.ts';
import { inNetworkOf } from './own-network.ts';
import { listProcesses, readProcStat } from './proc-fs.ts';
import { tryProgram } from './run-program.ts';
import { sendSignal } from './send-signal.ts';
import { resolveUser } from './users.ts';

/** Output chunks buffered for a slow reader before the command is held up. */
const OUTPUT_CHUNKS = 64;

/**
 * Runs a command beside a replica: same environment, directory, user, OOM score and cgroup, a session of its own. A terminal is made by
 * util-linux's `script`, since Node has no way to make one. `onEnd` is called when the command is over; `kill` ends it.
 * `isolated`: the replica has a network of its own, and so has the command.
 */
export async function execInReplica(
  record: ReplicaRecord,
  options: ExecOptions,
  signal: AbortSignal,
  onEnd: () => void,
  isolated: boolean,
): Promise<{ readonly session: ExecSession; readonly pid: number; readonly startTicks: number }> {
  const user = options.user === '' ? { uid: record.uid, gid: record.gid } : resolveUser(options.user);
  const env: Record<string, string> = {
    ...(options.tty ? { TERM: 'xterm' } : {}),
    ...(await fullEnv(record)),
    ...options.env,
  };
  const cwd = resolvePath(record.cwd, options.workdir);
  const command = options.command[0] ?? '';
  if (!findCommand(command, env.PATH ?? '', cwd))
    throw new TaskOrgError('invalid_input', `command not found: ${command}`, {
      hint: 'give the full path of a program on that machine',
    });
  const argv = options.tty ? terminalCommand(options) : options.command;
  const before = isolated ? { before: inNetworkOf(record.pid, user) } : {};
  const oomScore = readOomScore(record.pid) ?? OOM_SCORE.task;
  const how = { argv, cwd, env, oomScore, ...user, ...before, interactive: options.interactive };
  const { child, pid, open } = await launchBeside(how);
  const startTicks = readProcStat(pid)?.startTicks ?? 0;
  const end = (): void => void sendSignal(-pid, 'SIGKILL');
  const exitCode = new Promise<number>((resolve) => {
    child.once('exit', (code, name) => {
      onEnd();
      resolve(code ?? 128 + (signalNumber(name ?? '') ?? 9));
    });
  });
  try {
    if (record.killPaths.length > 0) await enterCgroup(record.cgroupDirs, pid);
    signal.throwIfAborted();
  } catch (cause) {
    end();
    throw new TaskOrgError(
      signal.aborted ? 'aborted' : 'runtime_failed',
      `the command could not join ${record.copyId}`,
      { cause },
    );
  }
  // What the command left in its group may hold the output open: ending the session ends that too.
  signal.addEventListener('abort', end, { once: true });
  child.once('close', () => signal.removeEventListener('abort', end));
  child.stdin?.on('error', () => {}); // the command is over: its exit code tells
  open();
  const session: ExecSession = {
    output: mergeOutput(child.stdout as Readable, child.stderr as Readable),
    write: (data) => writeInput(child.stdin, data),
    closeInput: () => child.stdin?.end(),
    resize: async (columns, rows) => resizeTerminal(pid, columns, rows),
    exitCode,
  };
  return { session, pid, startTicks };
}

/** `input` is null for a command that is not interactive. */
export async function writeInput(input: Writable | null, data: Uint8Array): Promise<void> {
  if (!input) throw new TaskOrgError('invalid_input', 'this command takes no input (not interactive)');
  const cause = await new Promise((resolve) => input.write(data, resolve));
  if (cause) throw new TaskOrgError('aborted', 'the command has ended', { cause });
}

function terminalCommand(options: ExecOptions): string[] {
  if (!findSystemTool('script', process.env.PATH ?? ''))
    throw new TaskOrgError('invalid_input', 'no terminal can be made on this machine', {
      hint: 'install util-linux (script), or run the command without a terminal',
    });
  const size = options.size ? `stty rows ${options.size.rows} cols ${options.size.columns} 2>/dev/null; ` : '';
  const command = options.command.map(quoteWord).join(' ');
  return process.platform === 'darwin'
    ? ['script', '-q', '/dev/null', '/bin/sh', '-c', `${size}exec ${command}`]
    : ['script', '-qfec', `${size}exec ${command}`, '/dev/null'];
}

/** `script` (pid) has the command on its terminal's other end; stty sets the size there, and the kernel tells the command. */
async function resizeTerminal(pid: number, columns: number, rows: number): Promise<void> {
  const inside = listProcesses().find((p) => p.ppid === pid);
  // It may have ended meanwhile.
  const terminal = inside && (await readlink(`/proc/${inside.pid}/fd/0`).catch(() => undefined));
  if (terminal?.startsWith('/dev/pts/'))
    await tryProgram(['stty', '-F', terminal, 'rows', String(rows), 'cols', String(columns)]);
}

function mergeOutput(stdout: Readable, stderr: Readable): AsyncIterable<LogChunk> {
  const merged = new PassThrough({ objectMode: true, highWaterMark: OUTPUT_CHUNKS });
  let left = 2;
  for (const [stream, source] of [
    ['stdout', stdout],
    ['stderr', stderr],
  ] as const) {
    const tag = new Transform({
      readableObjectMode: true,
      transform(data: Buffer, _encoding, done: TransformCallback) {
        done(null, { stream, data } satisfies LogChunk);
      },
    });
    // A pipe that breaks ends that output; the exit code tells the rest.
    source.on('error', () => tag.end());
    source.pipe(tag).pipe(merged, { end: false });
    tag.once('end', () => {
      if (--left === 0) merged.end();
    });
  }
  return merged;
}
