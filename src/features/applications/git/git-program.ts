import { PassThrough } from 'node:stream';
import { type ProgramOptions, tryProgram } from '#adapters/process/run-program.ts';
import { TaskOrgError } from '#model/errors.ts';

// Runs git without anything that the machine, its users or a repository could configure.

export const INSTALL_HINT = 'install it, as with apt install git openssh-client';
const TIMEOUT_MS = 60_000;
const MAX_OUTPUT_BYTES = 32 * 1024 ** 2;
const INHERITED = /^(PATH|TMPDIR|(https?|no)_proxy)$/i;
const SETTINGS = [
  ...[
    'core.hooksPath=/dev/null',
    'core.fsmonitor=false',
    'core.attributesFile=/dev/null',
    'core.excludesFile=/dev/null',
  ],
  ...['gc.auto=0', 'maintenance.auto=false', 'credential.helper=', 'fetch.unpackLimit=1', 'core.quotePath=false'],
];
/**
 * A signal to git does not reach ssh or git-remote-https, which would wait for a silent server for ever. So this script leads a process
 * group, and kills it once its standard input closes. That happens when the script is ended, and when this process ends in any way.
 */
const GROUP_SCRIPT = `exec 3<&0 </dev/null
(read -r _ <&3; kill -KILL -$$) >/dev/null 2>&1 &
"$@" 3<&-
status=$?
kill $!; wait $! 2>/dev/null
exit $status`;
const COMMAND_NOT_FOUND = 127;

export interface GitOptions extends Pick<ProgramOptions, 'cwd' | 'input' | 'signal' | 'timeoutMs'> {
  readonly env?: Readonly<Record<string, string>>;
  readonly settings?: readonly string[];
  /** Git contacts a server. It gets no `input`, and none of its helper processes outlives the call. */
  readonly isRemote?: boolean;
  /** No file that git writes may be larger. */
  readonly maxFileBytes?: number;
  /** An exit code that is an answer, and no failure. */
  readonly accepts?: number;
}

/** The last lines that a program wrote to its standard error, as one line. */
export const lastLines = (stderr: string, count: number): string =>
  stderr
    .split(/[\r\n]+/)
    .map((line) => line.replace(/^(fatal|error): /, '').trim())
    .filter((line) => /\w/.test(line))
    .slice(-count)
    .join(' ');

/** Resolves with the standard output. Throws no_runtime without git, and unreachable if it fails. */
export async function git(args: readonly string[], options: GitOptions = {}): Promise<string> {
  const { settings = [], isRemote, maxFileBytes, accepts, env: own, ...rest } = options;
  const inherited = Object.entries(process.env).filter(([name]) => INHERITED.test(name));
  const env = {
    ...Object.fromEntries(inherited),
    ...{ HOME: '/nonexistent', LC_ALL: 'C', GIT_CONFIG_NOSYSTEM: '1', GIT_TERMINAL_PROMPT: '0' },
    ...{ GIT_ALLOW_PROTOCOL: '', GIT_LITERAL_PATHSPECS: '0', ...own },
  };
  const command = ['git', ...[...SETTINGS, ...settings].flatMap((setting) => ['-c', setting]), ...args];
  const limit = maxFileBytes === undefined ? [] : ['sh', '-c', `ulimit -f ${maxFileBytes / 512} && exec "$@"`, 'sh'];
  const group = isRemote ? ['setsid', 'sh', '-c', GROUP_SCRIPT, 'sh'] : [];
  const { stdout, stderr, exitCode, failure } = await tryProgram([...group, ...limit, ...command], {
    ...{ timeoutMs: TIMEOUT_MS, maxOutputBytes: MAX_OUTPUT_BYTES, env },
    ...rest,
    ...(isRemote && { input: new PassThrough() }),
  });
  if (failure === undefined || (accepts !== undefined && exitCode === accepts)) return stdout;
  // macOS has no setsid.
  if (failure.kind === 'missing' && isRemote) return await git(args, { ...options, isRemote: false });
  if (failure.kind === 'missing' || exitCode === COMMAND_NOT_FOUND)
    throw new TaskOrgError('no_runtime', 'the program git is missing', { hint: INSTALL_HINT });
  const reason = failure.kind === 'timeout' ? 'it timed out' : lastLines(stderr, 6) || failure.kind;
  throw new TaskOrgError('unreachable', `git ${args[0]}: ${reason}`, { retryable: true });
}
