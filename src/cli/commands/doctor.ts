import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import type { Command } from 'commander';
import { findCommand } from '#adapters/process/command-path.ts';
import { killTarget } from '#adapters/process/kill-target.ts';
import { cgroupsOf } from '#adapters/process/cgroup-fs.ts';
import { findRclone, INSTALL_HINT, inspectRclone } from '#adapters/rclone/process.ts';
import { loadSettings } from '#agent/settings.ts';
import { selfTest } from '#boot/self-test.ts';
import { ApiClient, resolveTarget } from '#client/api-client.ts';
import { defaultDataDir, installedService, isRoot, supervisorPid } from '#client/local-peer.ts';
import { pollUntil } from '#driver/retry.ts';
import type { GitView } from '#features/applications/git/schemas.ts';
import { checkSandbox } from '#features/compute/code-runs/client.ts';
import { clientOf, peerClock, withPeerTimeout } from '#features/cluster/local-install/client.ts';
import {
  checkClock,
  checkDisk,
  checkEngine,
  checkMemoryLimits,
  checkMemoryProtection,
  checkPorts,
  checkTools,
  hasDelegatedCgroup,
  isHiddenFromEngine,
  judgeReclaim,
} from '#features/cluster/local-install/service.ts';
import {
  error,
  type Finding,
  judgeFencing,
  judgeGit,
  judgePlatform,
  judgeRclone,
  judgeReplication,
  ok,
  warning,
} from '#features/cluster/local-install/model.ts';
import type { Reachability } from '#features/network/service-network/schemas.ts';
import { CAP_SYS_RESOURCE, hasCapability, missingForReplication } from '#features/data/replication/client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeResources } from '#model/facts.ts';
import type { ClusterView, FaultView, NodeView } from '#services/api/schemas.ts';
import { examples, formatOption, type GlobalOptions } from '#terminal/command.ts';
import { print, printWarnings } from '#terminal/output.ts';
import { describeFault } from '#model/machine-faults.ts';
import { judgeReachability } from './doctor-reachability.ts';

const SETTLING = { everyMs: 250, timeoutMs: 10_000 };
/** A peer that hangs still accepts connections. */
const ANSWER_TIMEOUT_MS = 10_000;

const ask = <T>(dataDir: string, path: string): Promise<T> =>
  withPeerTimeout(dataDir, ANSWER_TIMEOUT_MS, (signal) => clientOf(dataDir).get<T>(path, signal));

/** A peer that has just started or joined has yet to get its records, and to hear from the others. */
const isSettled = ({ self, peers }: ClusterView): boolean =>
  peers.some(({ id }) => id === self) && peers.every(({ status }) => status !== 'unknown');

const judgeFault = (fault: FaultView): Finding =>
  fault.recovering
    ? { check: 'fault', status: 'note', detail: describeFault(fault) }
    : (fault.affects.length > 0 ? error : warning)('fault', fault.cause, fault.remedy);

const checkReachability = (client: ApiClient): Promise<Finding[]> =>
  client
    .get<Reachability>('/v1/network/reachability')
    .then(judgeReachability, (cause: Error) => [
      { check: 'reach', status: 'note', detail: `not tested: ${cause.message}` },
    ]);

async function checkPeer(dataDir: string): Promise<Finding[]> {
  try {
    const read = () => ask<ClusterView>(dataDir, '/v1/cluster');
    await pollUntil(() => read().then(isSettled), { ...SETTLING, clock: peerClock(dataDir) });
    const { self, quorum, peers, offsiteProblems = [] } = await read();
    const { name, problems, faults = [] } = await ask<NodeView>(dataDir, `/v1/nodes/${self}`);
    const away = peers.filter(({ status }) => status !== 'alive').map((peer) => peer.name);
    return [
      away.length === 0
        ? ok('ports', 'the peer is listening, and every member is alive')
        : (quorum.ok ? warning : error)(
            'ports',
            `cannot reach ${away.join(', ')}`,
            "start those peers, and open 7420/tcp and the service network's UDP port (7500) on those that others dial; 7421/tcp is optional",
          ),
      ...(await checkReachability(clientOf(dataDir))),
      ...faults.map(judgeFault),
      ...problems.map((problem) => warning('peer', problem, `see task-org node inspect ${name}, and the peer's log`)),
      ...offsiteProblems.map(({ cause, remedy }) => warning('off-site', cause, remedy)),
    ];
  } catch (cause) {
    const { name, message } = cause as Error;
    return [
      error(
        'peer',
        name === 'TimeoutError' ? 'the peer does not answer in time' : message,
        'wait for it to start, or read its log',
      ),
    ];
  }
}

/** The running peer's own answer counts first, since it may have rights that this command lacks. */
async function checkReplication(dataDir: string, pid: number | undefined, needsEngine: boolean): Promise<Finding[]> {
  const askPeer = async (): Promise<boolean> => {
    const { self } = await ask<ClusterView>(dataDir, '/v1/cluster');
    const { resources } = await ask<NodeView>(dataDir, `/v1/nodes/${self}`);
    return (resources as NodeResources | null)?.canReplicate === true;
  };
  const missing = missingForReplication();
  if (needsEngine && (await isHiddenFromEngine(dataDir).catch(() => false)))
    missing.push('a Docker that is not a snap');
  // checkPeer reports a peer that does not answer.
  const isAble = missing.length > 0 && pid !== undefined && (await askPeer().catch(() => false));
  if (missing.length > 0 && !isAble) return [judgeReplication(missing)];
  const peer = pid ?? 'self';
  return [judgeReplication([]), ...(hasCapability(CAP_SYS_RESOURCE, peer) ? [] : [judgeReclaim(cgroupsOf(peer))])];
}

async function checkGit(dataDir: string, isRunning: boolean): Promise<Finding> {
  const missing = ['git', 'ssh'].filter((name) => findCommand(name, process.env.PATH ?? '', '/') === undefined);
  const view = missing.length > 0 && isRunning ? await ask<GitView>(dataDir, '/v1/git').catch(() => {}) : undefined;
  return judgeGit(missing, Boolean(view?.repositories.length));
}

export function doctorCommand(program: Command): void {
  const command = program
    .command('doctor [peer-options...]')
    .description('check this machine and suggest remedies; options for task-org-peer follow --')
    .addOption(formatOption('table, or json (one object a line)'))
    .option('--bundle [file]', 'also write a .tar.gz for a bug report, from all reachable machines, without secrets')
    .addHelpText(
      'after',
      examples('task-org doctor', 'task-org doctor --bundle', 'task-org doctor -- --config peer.yaml'),
    );
  command.action(async (args: string[], { format, bundle }: { format: string; bundle?: string | true }) => {
    const file =
      bundle === true ? `task-org-bundle-${new Date().toISOString().replace(/[-:]|\.\d+/g, '')}.tar.gz` : bundle;
    if (file !== undefined && existsSync(file))
      throw new TaskOrgError('already_exists', `--bundle: ${file} exists`, { hint: 'name a new file' });
    const globals = command.optsWithGlobals<GlobalOptions>();
    const service = args.length > 0 ? undefined : installedService();
    const { settings, warnings } = loadSettings(service?.command.slice(2) ?? args, { ...service?.env, ...process.env });
    printWarnings(warnings);
    const dataDir = resolve(globals.dataDir || settings.dataDir || defaultDataDir());
    const pid = supervisorPid(dataDir);
    const needsEngine = !settings.witness && !['process', 'none'].includes(settings.runtime);
    const rclone = findRclone();
    const findings = [
      judgePlatform(process.platform, isRoot()),
      needsEngine ? await checkEngine() : ok('engine', 'not used'),
      judgeFencing(await selfTest((target) => killTarget(target)), hasDelegatedCgroup(pid ?? 'self')),
      ...(settings.witness ? [] : checkMemoryLimits()),
      ...(pid === undefined ? [] : checkMemoryProtection(cgroupsOf(pid))),
      ...checkTools(`${process.env.PATH}:/usr/sbin:/sbin`),
      ...(settings.witness || ['docker', 'none'].includes(settings.runtime) ? [] : [await checkSandbox()]),
      ...(await (pid === undefined ? checkPorts(settings.listen, settings.mdns) : checkPeer(dataDir))),
      ...(settings.witness ? [] : await checkReplication(dataDir, pid, needsEngine)),
      judgeRclone(rclone === undefined ? undefined : await inspectRclone(rclone), INSTALL_HINT),
      await checkGit(dataDir, pid !== undefined),
      await checkClock(),
      checkDisk(dataDir),
    ];
    for (const finding of findings) {
      const { status, check, detail, remedy } = finding;
      if (format === 'json') print(JSON.stringify(finding));
      else
        print(`${status.padEnd(9)}${check.padEnd(10)}${detail}${remedy ? `\n${' '.repeat(19)}remedy: ${remedy}` : ''}`);
    }
    if (file !== undefined) {
      const { writeBundle } = await import('./doctor-bundle.ts');
      await writeBundle(file, new ApiClient(resolveTarget({ ...globals, dataDir })), dataDir, findings);
    } else if (findings.some(({ status }) => status === 'error')) process.exitCode = 1;
  });
}
