import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, existsSync, mkdirSync, openSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { hasLeft, joinFailure, requestJoin } from '#adapters/data-dir/cluster-change.ts';
import { prepareDataDir } from '#adapters/data-dir/data-dir.ts';
import { PROGRAM_DIR, RELEASE } from '#adapters/host/own-release.ts';
import { killNamed, nameProcess, type ProcessName, readProcessFile } from '#adapters/process/process-file.ts';
import { runProgram, tryProgram } from '#adapters/process/run-program.ts';
import { ApiClient } from '#client/api-client.ts';
import {
  configDir,
  homeDataDir,
  type InstalledService,
  installedService,
  isRoot,
  serviceFile,
  SYSTEM_DATA_DIR,
  supervisorPid,
} from '#client/local-peer.ts';
import { isRetiredRelease, tooOld } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import { decodeToken } from '#model/token.ts';
import type { ClusterView } from '#services/api/schemas.ts';
import { note } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import type { PairingView } from '#features/cluster/join-codes/schemas.ts';
import { addNeedrestartExemption, removeNeedrestartExemption, removeUneditedConfigFile } from './config-file.ts';
import { peerClock, withPeerTimeout } from './peer-clock.ts';
import { linkRelease } from './release-links.ts';
import { DROP_INS, renderOverride, renderUnit, UNIT } from './unit.ts';

export * from './artifacts.ts';
export * from './peer-clock.ts';
export * from './release-links.ts';
export { renderUnit } from './unit.ts';

const POLL_MS = 200;
/** Longer than a join may take. */
const START_TIMEOUT_MS = 120_000;
const LAUNCH_TIMEOUT_MS = 15_000;
const STOP_TIMEOUT_MS = 620_000;
/** A member this close to the commit index counts as caught up. */
const MAX_LAG = 100;

export interface ServiceStatus {
  readonly installed: boolean;
  readonly manager: InstalledService['manager'] | null;
  readonly program: string | null;
  readonly dataDir: string;
  readonly running: boolean;
  /** The data directory belongs to a cluster. */
  readonly initialized: boolean;
  readonly empty: boolean;
  /** Null unless the peer answers. */
  readonly cluster: ClusterView | null;
}

const unitFile = (): string => join(configDir(), 'systemd', isRoot() ? 'system' : 'user', UNIT);
const besideUnit = (path: string): string => join(dirname(unitFile()), path);
const logFile = (dataDir: string): string => join(dataDir, 'peer.log');
export const clientOf = (dataDir: string): ApiClient => new ApiClient({ host: `unix:${join(dataDir, 'api.sock')}` });
const isInitialized = (dataDir: string): boolean => existsSync(join(dataDir, 'cluster.json')) && !hasLeft(dataDir);

async function systemctl(...args: string[]): Promise<void> {
  const argv = ['systemctl', ...(isRoot() ? [] : ['--user']), ...args];
  const { failure } = await tryProgram(argv, { timeoutMs: STOP_TIMEOUT_MS });
  if (failure) throw new TaskOrgError('refused', failure.error.message.trim(), { cause: failure.error });
}

export const hasSystemd = (): Promise<boolean> =>
  systemctl('show-environment').then(
    () => existsSync('/run/systemd/system'),
    () => false,
  );

/** A peer that was first run by hand keeps its cluster. */
export function serviceDataDir(): string {
  const useHome = !isRoot() || (isInitialized(homeDataDir()) && !isInitialized(SYSTEM_DATA_DIR));
  return installedService()?.dataDir ?? (useHome ? homeDataDir() : SYSTEM_DATA_DIR);
}

export async function serviceStatus(dataDir: string): Promise<ServiceStatus> {
  const service = installedService();
  const client = clientOf(dataDir);
  return {
    installed: service !== undefined,
    manager: service?.manager ?? null,
    program: service?.command[1] ?? null,
    dataDir,
    running: supervisorPid(dataDir) !== undefined,
    initialized: isInitialized(dataDir),
    empty: await client.get<PairingView>('/v1/pairing').then(
      ({ empty }) => empty,
      () => false,
    ),
    cluster: await client.get<ClusterView>('/v1/cluster').catch(() => null),
  };
}

export function whyNotReady({ cluster }: Pick<ServiceStatus, 'cluster'>, everyMember: boolean): string | undefined {
  if (cluster === null) return 'its peer does not answer';
  if (cluster.master === null || !cluster.quorum.ok) return 'its cluster has no master';
  if (!cluster.peers.some(({ id }) => id === cluster.self) || cluster.commit - cluster.applied > MAX_LAG)
    return 'it has not caught up';
  const away = everyMember ? cluster.peers.filter(({ status }) => status !== 'alive') : [];
  return away.length > 0 ? `it cannot reach ${away.map(({ name }) => name).join(', ')}` : undefined;
}

function replaceFile(path: string, text: string): void {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(`${path}.tmp`, text, { mode: 0o644, flush: true });
  renameSync(`${path}.tmp`, path);
}

/** SIGTERM leaves the tasks in place; SIGUSR2 stops them and backs them up. */
export async function stopPeer(dataDir: string, signal: 'SIGTERM' | 'SIGUSR2'): Promise<void> {
  const pid = supervisorPid(dataDir);
  if (pid === undefined) return;
  note(signal === 'SIGTERM' ? 'stopping the peer; its tasks stay' : 'stopping and backing up the tasks');
  process.kill(pid, signal);
  for (const poll = new Poll(POLL_MS, STOP_TIMEOUT_MS); supervisorPid(dataDir) === pid; await poll.pause())
    if (poll.isOverdue) throw new TaskOrgError('timeout', `the peer (process ${pid}) did not stop`);
}

/** Returns the process, unless systemd starts it. */
export async function launch({
  manager,
  command: [node = '', ...args],
  dataDir,
  env,
}: InstalledService): Promise<ProcessName | undefined> {
  if (manager === 'systemd') return await systemctl('restart', UNIT).then(() => undefined);
  if (existsSync(logFile(dataDir))) renameSync(logFile(dataDir), `${logFile(dataDir)}.1`);
  const log = openSync(logFile(dataDir), 'a', 0o600);
  const { PATH, HOME } = process.env;
  const child = spawn(node, args, {
    detached: true,
    cwd: '/',
    stdio: ['ignore', log, log],
    env: { PATH, HOME, ...env },
  });
  child.unref();
  await once(child, 'spawn').finally(() => closeSync(log));
  return nameProcess(child.pid as number);
}

const logCommand = ({ manager, dataDir }: Pick<InstalledService, 'manager' | 'dataDir'>): string[] =>
  manager === 'systemd'
    ? ['journalctl', isRoot() ? '--unit' : '--user-unit', UNIT, '-o', 'cat']
    : ['tail', logFile(dataDir)];

const LOG_TAIL = { lines: 1000, bytes: 256 * 1024, timeoutMs: 5000 };

/** The last whole lines of the log of the peer in `dataDir`, or the reason why there are none. */
export async function logTail(dataDir: string): Promise<string> {
  const service = [installedService(), installedService(true)].find((one) => one?.dataDir === dataDir);
  const [program = '', ...args] = logCommand(service ?? { manager: 'none', dataDir });
  const options = { encoding: 'latin1', maxOutputBytes: 16 * 1024 * 1024, timeoutMs: LOG_TAIL.timeoutMs } as const;
  const { stdout, failure } = await tryProgram([program, '-n', `${LOG_TAIL.lines}`, ...args], options);
  if (failure) return 'the log cannot be read; a peer in the foreground keeps none\n';
  const start = stdout.length > LOG_TAIL.bytes ? stdout.indexOf('\n', stdout.length - LOG_TAIL.bytes) + 1 : 0;
  return Buffer.from(stdout.slice(start).slice(-LOG_TAIL.bytes), 'latin1').toString();
}

/** The last error in a peer's output, its own or Node's. */
export const failureIn = (output: string): string | undefined =>
  [...output.matchAll(/^(?:task-org-peer: |(?=\w*Error\b))(.*)$/gm)].at(-1)?.[1];

export async function loggedFailure(service: InstalledService): Promise<string | undefined> {
  const [program = '', ...args] = logCommand(service);
  return failureIn(await runProgram([program, '-n', '40', ...args]).catch(() => ''));
}

async function startFailure(service: InstalledService): Promise<TaskOrgError> {
  const reason = await loggedFailure(service);
  return new TaskOrgError('unreachable', `the peer did not start${reason ? `: ${reason}` : ''}`, {
    hint: `read its log: ${logCommand(service).join(' ')}`,
  });
}

const versionOf = (dataDir: string, signal?: AbortSignal) =>
  clientOf(dataDir)
    .get<{ clusterId: string; version: string; release: string }>('/v1/version', signal)
    .catch(() => undefined);

/** Resolves once the peer answers, as a member of the token's cluster if there is one. */
export async function startService(service: InstalledService, token?: string): Promise<void> {
  const { dataDir } = service;
  const wanted = token === undefined ? undefined : decodeToken(token).clusterId;
  const current = async () => (await versionOf(dataDir))?.clusterId;
  if (token !== undefined && (await current()) !== wanted) {
    await stopPeer(dataDir, 'SIGTERM');
    await requestJoin(dataDir, token);
  }
  if (supervisorPid(dataDir) === undefined) await launch(service);
  const clock = peerClock(dataDir);
  for (const poll = new Poll(POLL_MS); ; await poll.pause()) {
    const clusterId = await current();
    if (clusterId !== undefined && clusterId === (wanted ?? clusterId)) return;
    if (clusterId !== undefined)
      throw new TaskOrgError('refused', `the peer runs, but did not join: ${await joinFailure(dataDir)}`);
    const isLate =
      supervisorPid(dataDir) === undefined ? poll.elapsedMs > LAUNCH_TIMEOUT_MS : clock.mono() > START_TIMEOUT_MS;
    if (isLate) throw await startFailure(service);
  }
}

/** The release of the peer that answers. */
export async function runningRelease(dataDir: string): Promise<string | undefined> {
  const answer = await withPeerTimeout(dataDir, LAUNCH_TIMEOUT_MS, (signal) => versionOf(dataDir, signal));
  return answer?.release;
}

async function writeUnit(service: InstalledService): Promise<void> {
  replaceFile(unitFile(), renderUnit(service, isRoot()));
  if (isRoot()) for (const [path, text] of Object.entries(DROP_INS)) replaceFile(besideUnit(path), text);
  await systemctl('daemon-reload');
}

function writeServiceFile(service: InstalledService): void {
  replaceFile(serviceFile(), `${JSON.stringify(service, null, 2)}\n`);
  addNeedrestartExemption();
}

/** Makes systemd start another command until the next reboot, or with undefined the service's own again. */
export async function overrideUnit(
  { manager }: InstalledService,
  command: readonly string[] | undefined,
): Promise<void> {
  if (manager !== 'systemd') return;
  const units = isRoot() ? '/run/systemd/system' : `/run/user/${process.getuid?.()}/systemd/user`;
  const file = join(units, `${UNIT}.d`, 'trial.conf');
  if (command === undefined) rmSync(file, { force: true });
  else replaceFile(file, renderOverride(command));
  await systemctl('daemon-reload');
}

/** `program`: Node and the peer's script. */
export const withProgram = (service: InstalledService, program: readonly string[]): InstalledService => ({
  ...service,
  command: [...program, ...service.command.slice(2)],
});

/** Records the service for its next start. */
export async function saveService(service: InstalledService): Promise<void> {
  if (service.manager === 'systemd') await writeUnit(service);
  writeServiceFile(service);
}

/** Gives the service another program, with the same options. Restarts the peer only if it runs another release. */
export async function updateService(before: InstalledService, program: readonly string[]): Promise<void> {
  const running = await withPeerTimeout(before.dataDir, LAUNCH_TIMEOUT_MS, (signal) =>
    versionOf(before.dataDir, signal),
  );
  if (running !== undefined && isRetiredRelease(running.version)) throw tooOld(`the running peer (${running.version})`);
  linkRelease(PROGRAM_DIR);
  const service = withProgram(before, program);
  // The packaged unit needs no copy.
  if (existsSync(serviceFile()) || !isDeepStrictEqual(before, service)) await saveService(service);
  if (supervisorPid(service.dataDir) === undefined || running?.release === RELEASE) return;
  await stopPeer(service.dataDir, 'SIGTERM');
  await startService(service);
}

/** Restarts a running peer only if its command or environment changed. */
export async function installService(service: InstalledService, token?: string): Promise<void> {
  const before = installedService();
  if (before && before.dataDir !== service.dataDir)
    throw new TaskOrgError('refused', `the installed service uses ${before.dataDir}`, {
      hint: 'run task-org service uninstall first',
    });
  if (token !== undefined) decodeToken(token);
  await prepareDataDir(service.dataDir);
  if (service.manager === 'systemd') {
    await writeUnit(service);
    await systemctl('enable', UNIT);
    if (!isRoot())
      await runProgram(['loginctl', '--no-ask-password', 'enable-linger']).catch(() =>
        note('warning: the peer stops when you log out; to prevent that, run: sudo loginctl enable-linger $USER'),
      );
  } else note('warning: without systemd, run task-org service start after each reboot');
  if (!isDeepStrictEqual(before, service)) await stopPeer(service.dataDir, 'SIGTERM');
  writeServiceFile(service);
  linkRelease(PROGRAM_DIR);
  await startService(service, token);
}

export async function uninstallService(service: InstalledService): Promise<void> {
  const { dataDir, manager } = service;
  // An upgrader would start the peer again, and a running agent replaces one that is killed.
  rmSync(join(dataDir, 'upgrade'), { recursive: true, force: true });
  if (killNamed(readProcessFile(join(dataDir, 'run', 'upgrader.pid')))) await overrideUnit(service, undefined);
  await stopPeer(dataDir, 'SIGUSR2');
  if (manager === 'systemd' && (existsSync(unitFile()) || !existsSync(serviceFile()))) {
    await systemctl('disable', '--now', UNIT);
    await systemctl('reset-failed', UNIT).catch(() => {});
    for (const file of [unitFile(), ...Object.keys(DROP_INS).map(besideUnit)]) rmSync(file, { force: true });
    await systemctl('daemon-reload');
  }
  // The sidecar exits when its socket is gone.
  rmSync(join(dataDir, 'net.sock'), { force: true });
  rmSync(serviceFile(), { force: true });
  removeUneditedConfigFile();
  removeNeedrestartExemption();
}
