import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { mkdir, mkdtemp, readdir, rename, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import { PACKAGE_DIR, PROGRAM_DIR, RELEASE, releaseIdOf } from '#adapters/host/own-release.ts';
import {
  isRunning,
  killNamed,
  type ProcessName,
  nameProcess,
  readProcessFile,
  writeProcessFile,
} from '#adapters/process/process-file.ts';
import { runProgram, tryProgram } from '#adapters/process/run-program.ts';
import { sendSignal } from '#adapters/process/send-signal.ts';
import { type InstalledService, installedService, isRoot } from '#client/local-peer.ts';
import { pollUntil } from '#driver/retry.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { FeatureContext } from '#features/context.ts';
import {
  beginRemoval,
  failureIn,
  isUnpackedRelease,
  linkedRelease,
  releasesDir,
  runningRelease,
} from '#features/cluster/local-install/client.ts';
import type { Format } from '#features/cluster/local-install/model.ts';
import type { Installation } from './model.ts';

// What happens to a release on this machine before the peer is touched.

const POLL_MS = 200;
const COMMAND_TIMEOUT_MS = 900_000;
const MAX_OUTPUT_CHARS = 8000;
const DPKG_JOURNAL = '/var/lib/dpkg/updates';

/** The release directory that the service starts, which during a trial is not the one that runs. */
export const serviceDir = (service: InstalledService | undefined): string =>
  dirname(dirname(service?.command[1] ?? ''));

/** While dpkg replaces the package's files, and after it was interrupted, the service starts an unpacked release. */
const isPackaged = (dir: string): boolean =>
  isRoot() && (dir === PACKAGE_DIR || (isUnpackedRelease(dir) && !linkedRelease() && existsSync(PACKAGE_DIR)));

export function describeInstallation({
  settings,
  dataDir,
}: Pick<FeatureContext, 'settings' | 'dataDir'>): Installation {
  const service = installedService();
  const cannot = (obstacle: string): Installation => ({ release: RELEASE, obstacle });
  if (!settings.remoteUpgrade) return cannot('it has opted out with the setting remoteUpgrade');
  if (service?.dataDir !== dataDir) return cannot('its peer was not started as a service; run install.sh on it');
  const dir = serviceDir(service);
  if (isPackaged(dir)) return { release: RELEASE, format: 'deb' };
  if (isUnpackedRelease(dir)) return { release: RELEASE, format: 'tar' };
  return cannot(`it runs from ${dir}, which task-org does not manage; run install.sh on it`);
}

/** At a low priority, since the agent's is raised. Throws with the end of the program's output. */
export async function run(command: readonly string[], signal?: AbortSignal): Promise<void> {
  // Ubuntu's needrestart would restart Docker.
  const env = { ...process.env, DEBIAN_FRONTEND: 'noninteractive', NEEDRESTART_SUSPEND: '1' };
  const options = { env, timeoutMs: COMMAND_TIMEOUT_MS, maxOutputBytes: 2 ** 24, signal };
  const { stdout, stderr, failure } = await tryProgram(['nice', '-n', '39', ...command], options);
  if (failure === undefined) return;
  // apt-get passes on what dpkg and the package's scripts say as its standard output.
  const output = [stdout, stderr].flatMap((text) => text.match(/\S.*/g)?.slice(-5) ?? []).join('; ');
  throw new TaskOrgError('refused', `${command[0]} failed: ${output || failure.error.message}`, {
    cause: failure.error,
  });
}

/** Whether the service starts this release, and dpkg has finished installing it. */
export async function isInstalled(id: string): Promise<boolean> {
  const dir = serviceDir(installedService());
  if (releaseIdOf(dir) !== id) return false;
  if (dir !== PACKAGE_DIR) return !isPackaged(dir);
  return (await runProgram(['dpkg-query', '-W', '-f', `\${db:Status-Status}`, 'task-org'])) === 'installed';
}

export async function aptInstall(deb: string, options: readonly string[] = [], signal?: AbortSignal): Promise<void> {
  // apt-get refuses to run while dpkg's journal is not empty. If this step leaves a problem, apt-get reports it.
  if ((await readdir(DPKG_JOURNAL).catch(() => [])).length > 0)
    await run(['dpkg', '--force-confold', '--configure', '-a'], signal).catch(() => {});
  const install = 'apt-get install -y --reinstall --allow-downgrades --no-install-recommends --no-remove'.split(' ');
  const settings = ['-o', 'DPkg::Lock::Timeout=300', '-o', 'Dpkg::Options::=--force-confold'];
  await run([...install, ...settings, ...options, deb], signal);
}

/** Unpacks a tarball or .deb durably as `releases/ID`, and returns that directory. */
export async function unpack(file: string, format: Format, id: string, signal: AbortSignal): Promise<string> {
  // Refuses a held package and missing dependencies now, instead of after the trial.
  if (format === 'deb') await aptInstall(file, ['--download-only'], signal);
  const target = join(releasesDir(), id);
  const staging = `${target}.new`;
  if (releaseIdOf(target) === id) return target;
  await rm(staging, { recursive: true, force: true });
  await mkdir(staging, { recursive: true });
  try {
    if (format === 'deb') await run(['dpkg-deb', '-x', file, staging], signal);
    else await run(['tar', '-xzof', file, '-C', staging, '--strip-components=1'], signal);
    const dir = format === 'deb' ? join(staging, PACKAGE_DIR) : staging;
    if (releaseIdOf(dir) !== id) throw new TaskOrgError('refused', `the package does not hold the release ${id}`);
    await run(['sync', '-f', dir], signal);
    await rm(target, { recursive: true, force: true });
    await rename(dir, target);
    return target;
  } finally {
    await rm(staging, { recursive: true, force: true });
  }
}

export async function discardRelease(id: string): Promise<void> {
  const dir = join(releasesDir(), id);
  const inUse = [PROGRAM_DIR, serviceDir(installedService())].some((one) => basename(one) === id);
  if (!inUse && beginRemoval(dir)) await rm(dir, { recursive: true, force: true });
}

/** Tells whether the first supervisor or agent that is seen from now on has exited. */
export function watchPeer(dataDir: string): () => boolean {
  const watches = ['boot.lock', 'agent.pid'].map((name) => {
    const read = () => readProcessFile(join(dataDir, 'run', name));
    const left = read();
    let first: ProcessName | undefined = left && isRunning(left) ? left : undefined;
    return (): boolean => {
      const now = read();
      if (now?.pid !== left?.pid) first ??= now;
      return first !== undefined && !isRunning(first);
    };
  });
  return () => watches.map((hasExited) => hasExited()).includes(true);
}

/** Starts the release as an empty peer on loopback, so that one that cannot run here interrupts nothing. */
export async function testStart(dir: string, pidFile: string, timeoutMs: number, signal: AbortSignal): Promise<void> {
  // An agent that was killed has left its empty peer running.
  const left = readProcessFile(pidFile);
  if (left && isRunning(left)) sendSignal(left.pid, 'SIGTERM');
  const dataDir = await mkdtemp(join(tmpdir(), 'task-org-'));
  const args = ['--data-dir', dataDir, '--listen', '/ip4/127.0.0.1/tcp/0', '--runtime', 'none', '--no-mdns'];
  const child = spawn(join(dir, 'node'), [join(dir, 'dist/task-org-peer.js'), ...args], {
    // It fills this agent's compile cache, which shortens the real restart.
    env: { PATH: process.env.PATH, HOME: dataDir, NODE_COMPILE_CACHE: process.env.NODE_COMPILE_CACHE },
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  let output = '';
  let hasEnded = false;
  child.stderr.on('data', (text) => (output = `${output}${text}`.slice(-MAX_OUTPUT_CHARS)));
  const ended = once(child, 'close')
    .catch((error: Error) => (output = error.message))
    .finally(() => (hasEnded = true));
  const hasExited = watchPeer(dataDir);
  try {
    if (child.pid !== undefined) writeProcessFile(pidFile, nameProcess(child.pid));
    const isUp = async () => (await runningRelease(dataDir)) !== undefined;
    const hasFailed = (): boolean => hasEnded || hasExited() || signal.aborted;
    await pollUntil(async () => hasFailed() || (await isUp()), { everyMs: POLL_MS, timeoutMs });
    signal.throwIfAborted();
    if (!hasFailed() && (await isUp())) return;
    const why = hasFailed() ? (failureIn(output) ?? output.trim().split('\n').at(-1)) : 'it does not answer in time';
    throw new TaskOrgError('refused', `the release does not start on this machine: ${why || 'it exits at once'}`);
  } finally {
    child.kill('SIGTERM');
    const timer = setTimeout(() => {
      child.kill('SIGKILL');
      killNamed(readProcessFile(join(dataDir, 'run', 'agent.pid')));
    }, 5000);
    await ended;
    clearTimeout(timer);
    await rm(dataDir, { recursive: true, force: true });
  }
}
