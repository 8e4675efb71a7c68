import { TaskOrgError } from '#model/errors.ts';
import { findCommand, findSystemTool } from './command-path.ts';
import { runProgram } from './run-program.ts';

// Commands in a network namespace of their own, where nothing is but a loopback. Made by util-linux, which ends up as the command
// itself, so that a process keeps its number. Without root a user namespace gives the right to it.

const SYSTEM_PATH = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin';
const TRY_TIMEOUT_MS = 5_000;

export interface User {
  readonly uid: number | null;
  readonly gid: number | null;
}

const isRoot = (): boolean => process.getuid?.() === 0;

function tool(name: string): string {
  const path = `${process.env.PATH ?? ''}:${SYSTEM_PATH}`;
  // Even BusyBox's `ip` can bring the loopback up.
  const found = name === 'ip' ? findCommand(name, path, '/') : findSystemTool(name, path);
  if (found !== undefined) return found;
  throw new TaskOrgError('no_runtime', `no process can have a network of its own here: ${name} is missing`, {
    hint: 'install util-linux and iproute2 on that machine',
  });
}

/** What the namespaces took is given up before the command: root, or the rights within a user namespace. */
function become({ uid, gid }: User): string[] {
  if (!isRoot()) return [tool('setpriv'), '--inh-caps', '-all', '--ambient-caps', '-all', '--'];
  return uid === null
    ? []
    : [tool('setpriv'), '--reuid', String(uid), '--regid', String(gid ?? uid), '--clear-groups', '--'];
}

/** Words before a command that starts it in a new network. */
export function inNewNetwork(user: User): string[] {
  const space = isRoot() ? ['--net'] : ['--user', '--map-current-user', '--keep-caps', '--net'];
  const up = `'${tool('ip')}' link set lo up && exec "$@"`;
  return [tool('unshare'), ...space, '--', '/bin/sh', '-c', up, 'sh', ...become(user)];
}

/** Words before a command that starts it in the network that a process has. */
export function inNetworkOf(pid: number, user: User = { uid: null, gid: null }): string[] {
  const space = isRoot()
    ? [`--net=/proc/${pid}/ns/net`]
    : ['--target', String(pid), '--user', '--preserve-credentials', '--net'];
  return [tool('nsenter'), ...space, '--', ...become(user)];
}

/** Takes down every interface in the network of a process, also the loopback. */
export async function disconnectNetworkOf(pid: number, signal: AbortSignal): Promise<void> {
  const ip = (...args: string[]): Promise<string> => runProgram([...inNetworkOf(pid), tool('ip'), ...args], { signal });
  for (const [, name = ''] of (await ip('-o', 'link', 'show')).matchAll(/^\d+: ([^:@]+)/gm))
    await ip('link', 'set', 'dev', name, 'down');
  if (/[<,]UP[,>]/.test(await ip('-o', 'link', 'show')))
    throw new TaskOrgError('runtime_failed', 'an interface of its network stays up');
}

/** Throws no_runtime where the kernel does not allow it. */
export async function needOwnNetwork(): Promise<void> {
  const command = inNewNetwork({ uid: null, gid: null });
  try {
    await runProgram([...command, '/bin/true'], { timeoutMs: TRY_TIMEOUT_MS });
  } catch (cause) {
    throw new TaskOrgError('no_runtime', 'no process can have a network of its own here: the kernel refuses', {
      cause,
      hint: 'run the peer as root, or choose another machine with --on',
    });
  }
}
