import { type Duplex, Readable } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import { backoffMs } from '#model/backoff.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ExecOptions, ExecSession } from '#ports/runtime.ts';
import { cgroupsOf } from '../process/cgroup-fs.ts';
import { writeInput } from '../process/process-exec.ts';
import { outputOf } from './demux.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, ignoreEngineError } from './engine-api.ts';

/**
 * The engine notes the exit code a moment after the output has ended. The pauses grow, to about 4 s in all, because the engine is slowest
 * when the machine is overloaded, and every health check that has timed out waits here.
 */
const EXIT_LOOK_MS = { first: 5, longest: 1000 };
const EXIT_LOOKS = 12;

/** Runs a command in a running container. When `signal` aborts, the connection closes and the command is killed if it can be seen. */
export async function execInContainer(
  api: EngineApi,
  containerId: string,
  options: ExecOptions,
  signal: AbortSignal,
): Promise<ExecSession> {
  const { id: execId } = await dockerClient(api, { signal })
    .getContainer(containerId)
    .exec({
      AttachStdin: options.interactive,
      AttachStdout: !options.detach,
      AttachStderr: !options.detach,
      Tty: options.tty,
      Cmd: [...options.command],
      Env: Object.entries(options.env).map(([name, value]) => `${name}=${value}`),
      Privileged: options.privileged === true,
      ...(options.user ? { User: options.user } : {}),
      ...(options.workdir ? { WorkingDir: options.workdir } : {}),
    });
  if (options.detach) {
    (await dockerClient(api, { signal }).getExec(execId).start({ Detach: true })).resume();
    return detachedSession();
  }
  const socket = await dockerClient(api, { signal })
    .getExec(execId)
    .start({ Detach: false, Tty: options.tty, hijack: true });
  const onAbort = (): void => {
    socket.destroy();
    void killExec(api, execId, containerId);
  };
  if (signal.aborted) onAbort();
  else signal.addEventListener('abort', onAbort, { once: true });
  socket.on('error', () => {}); // its end is seen by the reader
  const closed = new Promise<void>((resolve) => {
    socket.once('end', resolve);
    socket.once('close', resolve);
  });
  void closed.then(() => signal.removeEventListener('abort', onAbort));
  const exitCode = closed.then(() => exitCodeOf(api, execId));
  exitCode.catch(() => {}); // a caller that does not ask is not told
  const resize = async (columns: number, rows: number): Promise<void> => {
    // Refused if it has not started yet in the engine's eyes, or is over.
    await dockerClient(api).getExec(execId).resize({ w: columns, h: rows }).catch(ignoreEngineError);
  };
  if (options.tty && options.size) await resize(options.size.columns, options.size.rows);
  return {
    output: outputOf(quietly(socket), options.tty),
    write: (data) => writeInput(options.interactive ? socket : null, data),
    closeInput: () => socket.end(),
    resize,
    exitCode,
  };
}

const detachedSession = (): ExecSession => ({
  output: Readable.from([]),
  write: () => Promise.reject(new TaskOrgError('invalid_input', 'a detached command takes no input')),
  closeInput: () => {},
  resize: async () => {},
  exitCode: Promise.resolve(0),
});

/** A connection that breaks ends the output; the exit code tells the rest. */
async function* quietly(socket: Duplex): AsyncGenerator<Uint8Array> {
  try {
    for await (const data of socket) yield data as Uint8Array;
  } catch {
    // closed by abort, or by the engine
  }
}

async function exitCodeOf(api: EngineApi, execId: string): Promise<number> {
  for (let i = 0; i < EXIT_LOOKS; i++) {
    if (i > 0) await delay(backoffMs(EXIT_LOOK_MS.first, EXIT_LOOK_MS.longest, i - 1));
    const state = await dockerClient(api).getExec(execId).inspect();
    if (!state.Running && state.ExitCode !== null) return state.ExitCode;
  }
  throw new TaskOrgError('runtime_failed', 'the command keeps running without its connection');
}

/** The API has no way to end a command: its process is killed, if it really is one of this container. */
async function killExec(api: EngineApi, execId: string, containerId: string): Promise<void> {
  try {
    const { Running, Pid } = await dockerClient(api).getExec(execId).inspect();
    if (!Running || Pid <= 1) return;
    const groups = [...(cgroupsOf(Pid)?.values() ?? [])];
    if (groups.some((group) => group.includes(containerId))) process.kill(Pid, 'SIGKILL');
  } catch {
    // gone with the container or the engine
  }
}
