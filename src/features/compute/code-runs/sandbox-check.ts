import { readText } from '#adapters/host/sysfs.ts';
import { tryProgram } from '#adapters/process/run-program.ts';
import { type Finding, ok, warning } from '#features/cluster/local-install/model.ts';
import { bubblewrapArgs, UNPRIVILEGED } from './bubblewrap.ts';
import { MIB } from './model.ts';

const TIMEOUT_MS = 10_000;
const RECHECK_MS = 60_000;
const PROFILE = 'bwrap-userns-restrict';

export type SandboxTrial =
  { readonly kind: 'works' | 'missing' | 'slow' } | { readonly kind: 'failed'; readonly reason: string };

/** Creates a sandbox with the options and the user of a real run. */
export async function trySandbox(program = 'bwrap'): Promise<SandboxTrial> {
  const argv = [program, ...bubblewrapArgs(MIB), 'prlimit', '--core=0', 'true'];
  const { stderr, exitCode, failure } = await tryProgram(argv, { ...UNPRIVILEGED, timeoutMs: TIMEOUT_MS });
  if (failure === undefined) return { kind: 'works' };
  if (failure.kind === 'missing') return { kind: 'missing' };
  if (failure.kind === 'timeout') return { kind: 'slow' };
  const ending = failure.kind === 'ended' ? `it ended with ${exitCode ?? failure.signal}` : failure.error.message;
  return { kind: 'failed', reason: stderr.trim().split('\n')[0] || ending };
}

/** Whether the sandbox works now. A success is trusted for a minute, and a timeout changes nothing. */
export function watchSandbox(now: () => number, trial = trySandbox): () => Promise<boolean> {
  let works = false;
  let triedAt = 0;
  return async () => {
    if (works && now() - triedAt < RECHECK_MS) return true;
    const { kind } = await trial();
    triedAt = now();
    if (kind !== 'slow') works = kind === 'works';
    return works;
  };
}

/** `setting` reads a kernel setting by its path below /proc/sys. */
export function judgeSandbox(trial: SandboxTrial, setting: (path: string) => string | undefined): Finding {
  const broken = (cause: string, remedy: string): Finding =>
    warning('sandbox', `task-org code cannot run here without an image: ${cause}`, remedy);
  if (trial.kind === 'works') return ok('sandbox', 'bubblewrap works');
  if (trial.kind === 'missing') return broken('bwrap is missing', 'install the package bubblewrap');
  if (trial.kind !== 'failed')
    return warning('sandbox', `bubblewrap did not start within ${TIMEOUT_MS / 1000} s`, 'try again under less load');
  const { reason } = trial;
  if (/unknown option/i.test(reason)) return broken(reason, 'install bubblewrap 0.8 or later');
  if (reason.includes('execvp prlimit')) return broken(reason, 'install the package util-linux');
  if (setting('user/max_user_namespaces') === '0')
    return broken(`user namespaces are disabled (${reason})`, 'sysctl -w user.max_user_namespaces=15000');
  if (setting('kernel/unprivileged_userns_clone') === '0')
    return broken(`only root may create user namespaces (${reason})`, 'sysctl -w kernel.unprivileged_userns_clone=1');
  if (setting('kernel/apparmor_restrict_unprivileged_userns') === '1')
    return broken(
      `AppArmor restricts unprivileged user namespaces (${reason})`,
      `allow them for bwrap: apt-get install apparmor-profiles && cp /usr/share/apparmor/extra-profiles/${PROFILE} /etc/apparmor.d/ && apparmor_parser -r /etc/apparmor.d/${PROFILE}`,
    );
  return broken(reason, 'allow unprivileged user namespaces, or use --image with Docker');
}

export const checkSandbox = async (): Promise<Finding> =>
  judgeSandbox(await trySandbox(), (path) => readText(`/proc/sys/${path}`, 'utf8'));
