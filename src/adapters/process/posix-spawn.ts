import { closeSync, constants, writeSync } from 'node:fs';
import { createRequire } from 'node:module';
import { promisify } from 'node:util';
import { isMainThread } from 'node:worker_threads';

// Node starts a program with fork(2), which copies the page tables of the whole process on the event loop's thread. posix_spawn(3)
// copies nothing, and here it runs on the thread pool, with the opening of the child's files.

/** POSIX_SPAWN_SETSIGDEF, _SETSIGMASK and _SETSID. */
const SPAWN_FLAGS = 0x04 | 0x08 | 0x80;
const O_CLOEXEC = 0o2000000;
const WNOHANG = 1;
/** At least the size of posix_spawnattr_t, posix_spawn_file_actions_t and sigset_t. */
const STRUCT_BYTES = 512;
const GATE_FD = 3;

export const APPEND = constants.O_WRONLY | constants.O_CREAT | constants.O_APPEND;
export const REPLACE = constants.O_WRONLY | constants.O_CREAT | constants.O_TRUNC;

export interface SpawnOptions {
  /** The first word is the program's absolute path. */
  readonly argv: readonly string[];
  readonly cwd: string;
  readonly env: Readonly<Record<string, string>>;
  readonly files: readonly (readonly [fd: number, path: string, flags: number])[];
}

export interface Spawned {
  readonly pid: number;
  /** Writes to the pipe that is the child's descriptor 3, and closes it. */
  readonly send: (text: string) => void;
  readonly exited: Promise<void>;
}

/** The children that have not been reaped, each with the handler of its exit. Node reaps only its own. */
const children = new Map<number, () => void>();
let libc: ReturnType<typeof loadLibc> | null | undefined;

function loadLibc() {
  const library = (createRequire(import.meta.url)('koffi') as typeof import('koffi')).load(null);
  const call = (name: string, ...types: string[]) => library.func(`posix_spawn${name}`, 'int', ['void *', ...types]);
  const attributes = Buffer.alloc(STRUCT_BYTES);
  call('attr_init')(attributes);
  call('attr_setsigdefault', 'void *')(attributes, Buffer.alloc(STRUCT_BYTES, 0xff));
  call('attr_setsigmask', 'void *')(attributes, Buffer.alloc(STRUCT_BYTES));
  if (call('attr_setflags', 'short')(attributes, SPAWN_FLAGS) !== 0) return null;
  const functions = {
    attributes,
    init: call('_file_actions_init'),
    destroy: call('_file_actions_destroy'),
    addOpen: call('_file_actions_addopen', 'int', 'str', 'int', 'uint'),
    addDup2: call('_file_actions_adddup2', 'int', 'int'),
    addCloseFrom: call('_file_actions_addclosefrom_np', 'int'),
    addChdir: call('_file_actions_addchdir_np', 'str'),
    spawn: promisify(call('', 'str', 'void *', 'void *', 'const char **', 'const char **').async),
    pipe2: library.func('int pipe2(void *, int)'),
    waitpid: library.func('int waitpid(int, void *, int)'),
  };
  process.on('SIGCHLD', () => children.forEach((_, pid) => void reap(pid)));
  return functions;
}

function reap(pid: number): void {
  if (libc?.waitpid(pid, null, WNOHANG) === 0) return;
  children.get(pid)?.();
  children.delete(pid);
}

/** Starts a program in a session of its own, with no other descriptors. Undefined, with nothing started, on any failure: Node's `spawn` then works or says why not. */
export async function posixSpawn({ argv, cwd, env, files }: SpawnOptions): Promise<Spawned | undefined> {
  try {
    if (libc === undefined) libc = process.platform === 'linux' && isMainThread ? loadLibc() : null;
  } catch {
    // No koffi, or no glibc 2.34.
    libc = null;
  }
  const variables = Object.entries(env).map(([name, value]) => `${name}=${value}`);
  const pipe = new Int32Array(2);
  // C would cut a string at a NUL.
  if (!libc || [cwd, ...argv, ...variables].some((text) => text.includes('\0'))) return undefined;
  if (libc.pipe2(pipe, O_CLOEXEC) !== 0) return undefined;
  const [readEnd = -1, writeEnd = -1] = pipe;
  const { init, destroy, addOpen, addDup2, addCloseFrom, addChdir, spawn, attributes } = libc;
  const [actions, result] = [Buffer.alloc(STRUCT_BYTES), Buffer.alloc(4)];
  const hasStarted =
    init(actions) === 0 &&
    addDup2(actions, readEnd, GATE_FD) === 0 &&
    files.every(([fd, path, flags]) => addOpen(actions, fd, path, flags, 0o600) === 0) &&
    addCloseFrom(actions, Math.max(GATE_FD, ...files.map(([fd]) => fd)) + 1) === 0 &&
    addChdir(actions, cwd) === 0 &&
    (await spawn(result, argv[0], actions, attributes, [...argv, null], [...variables, null]).catch(() => -1)) === 0;
  destroy(actions);
  closeSync(readEnd);
  if (!hasStarted) return void closeSync(writeEnd);
  const [pid = 0] = new Int32Array(result.buffer, result.byteOffset, 1);
  let isOpen = true;
  const send = (text: string): void => {
    if (!isOpen) return;
    isOpen = false;
    try {
      writeSync(writeEnd, text);
    } catch {
      // It died first, which `exited` tells.
    }
    closeSync(writeEnd);
  };
  const exited = new Promise<void>((resolve) => children.set(pid, resolve)).then(() => send(''));
  reap(pid);
  return { pid, send, exited };
}
