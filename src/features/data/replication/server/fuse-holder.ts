import { spawn } from 'node:child_process';
import { closeSync, constants, ftruncateSync, openSync } from 'node:fs';
import { isRunning, nameProcess, type ProcessName } from '#adapters/process/process-file.ts';
import { killGroup } from '#adapters/process/send-signal.ts';
import { SYSTEM_PATH } from '../requirements.ts';
import { type Poll, pollReadable } from '#adapters/host/poll-readable.ts';
import { createMemoryFile, duplicateFrom, openProcess } from './libc.ts';

/** The holder's numbers for the two descriptors. */
const [FUSE_FD, MEMORY_FD] = [3, 4];
/**
 * `$0` is the server's pid file. Without a server for a minute it exits, so that whatever waits for the volume can be killed.
 * The subshell keeps the shell from renumbering its own descriptors.
 */
const SCRIPT = `n=0
while [ $n -lt 3 ]; do
  (exec sleep 20 3>&- 4>&-)
  if read pid _ <"$0" && [ -d "/proc/$pid" ]; then n=0; else n=$((n + 1)); fi
done`;

/** With its `sleep`. */
export function killHolder(name: ProcessName | undefined): void {
  if (name !== undefined && isRunning(name)) killGroup(name.pid);
}

/**
 * A FUSE connection and the memory that holds its open requests. An idle process keeps both open, so that they outlive the server.
 * The kernel aborts the connection when its last descriptor is closed.
 */
export class FuseHolder {
  readonly fuseFd: number;
  readonly memoryFd: number;
  name!: ProcessName;
  /** Called when the process was killed and has been replaced. */
  onReplaced: () => void = () => {};
  /** Called when that has failed. The connection then lives only as long as this server. */
  onLost: (error: unknown) => void = () => {};
  readonly #pidFile: string;
  #watch: { readonly fd: number; readonly poll: Poll } | undefined;

  private constructor(pidFile: string, fuseFd: number, memoryFd: number) {
    this.#pidFile = pidFile;
    this.fuseFd = fuseFd;
    this.memoryFd = memoryFd;
  }

  static create(pidFile: string, memoryBytes: number): FuseHolder {
    const holder = new FuseHolder(
      pidFile,
      openSync('/dev/fuse', constants.O_RDWR | constants.O_NONBLOCK),
      createMemoryFile('requests'),
    );
    try {
      ftruncateSync(holder.memoryFd, memoryBytes);
      holder.#spawn();
    } catch (error) {
      holder.close();
      throw error;
    }
    return holder;
  }

  /** Undefined if the process is gone, and with it the connection. */
  static adopt(pidFile: string, name: ProcessName): FuseHolder | undefined {
    if (!isRunning(name)) return undefined;
    const pidfd = openProcess(name.pid);
    const holder = new FuseHolder(pidFile, duplicateFrom(pidfd, FUSE_FD), duplicateFrom(pidfd, MEMORY_FD));
    holder.#follow(name, pidfd);
    return holder;
  }

  /** Aborts the connection: its open and future requests fail. */
  close(): void {
    this.#unwatch();
    killHolder(this.name);
    closeSync(this.fuseFd);
    closeSync(this.memoryFd);
  }

  #spawn(): void {
    const stdio = ['ignore', 'ignore', 'ignore', this.fuseFd, this.memoryFd] as const;
    const child = spawn('sh', ['-c', SCRIPT, this.#pidFile], {
      detached: true,
      cwd: '/',
      env: { PATH: SYSTEM_PATH },
      stdio: [...stdio],
    });
    child.on('error', () => {}).unref();
    if (child.pid === undefined) throw new Error('cannot start sh');
    this.#follow(nameProcess(child.pid), openProcess(child.pid));
  }

  #follow(name: ProcessName, fd: number): void {
    this.name = name;
    const poll = pollReadable(fd, () => {
      this.#unwatch();
      try {
        this.#spawn();
        this.onReplaced();
      } catch (error) {
        this.onLost(error);
      }
    });
    this.#watch = { fd, poll };
  }

  #unwatch(): void {
    this.#watch?.poll.close();
    if (this.#watch !== undefined) closeSync(this.#watch.fd);
    this.#watch = undefined;
  }
}
