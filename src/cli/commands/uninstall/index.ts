import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import type { Command } from 'commander';
import { expandDataDir } from '#adapters/host/text-file.ts';
import { hasLeft } from '#adapters/data-dir/cluster-change.ts';
import { PACKAGE_DIR, PROGRAM_DIR, releasesBase } from '#adapters/host/own-release.ts';
import { ApiClient } from '#client/api-client.ts';
import { installedService, serviceFile, supervisorPid } from '#client/local-peer.ts';
import { isUnpackedRelease, stopPeer, uninstallService } from '#features/cluster/local-install/client.ts';
import type { LeaveView } from '#features/cluster/join-codes/schemas.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { onlyCopyWarnings } from '#model/history-loss.ts';
import type { ClusterView, NodeView } from '#services/api/schemas.ts';
import { examples, type GlobalOptions } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { MOVE_TIMEOUT_S } from '#terminal/move.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { codeCacheBase } from '#cli/code-cache.ts';
import { leaveCluster } from '../node/leave.ts';
import { deleteKeys } from './keys.ts';
import {
  cleanMachine,
  deleteData,
  foreignMounts,
  listEngine,
  peerProcesses,
  programFiles,
  removeIfEmpty,
  sharedClusters,
  sweep,
  volumes,
} from './leftovers.ts';
import {
  chooseDataDir,
  isDataDir,
  namesIn,
  otherPeers,
  type Peer,
  readPeer,
  readRecords,
  realPath,
  refused,
} from './peer.ts';

const ANSWER_MS = 15_000;
const DELETE_MS = 3_600_000;
/** A clone or an npm package leaves unpacked releases alone. Those beside the .deb are from its upgrades. */
const OWNS_RELEASES = PROGRAM_DIR === PACKAGE_DIR || isUnpackedRelease(PROGRAM_DIR);

interface Options extends GlobalOptions {
  readonly volumes?: boolean;
  readonly force?: boolean;
  readonly yes?: boolean;
  readonly timeout: number;
}

/** Why the machine cannot leave its cluster in order, if it cannot. */
async function whyNotLeave(
  client: ApiClient,
  { dir }: Peer,
  view: ClusterView | undefined,
): Promise<TaskOrgError | undefined> {
  if (view === undefined) {
    if (!existsSync(join(dir, 'cluster.json')) || hasLeft(dir)) return;
    if ((await readRecords(dir).catch(() => undefined))?.peers.size === 1) return;
    return refused('the peer does not answer, so it cannot leave its cluster', 'start it (task-org service start)');
  }
  if (view.peers.length === 1) return;
  const answer = await client.json<LeaveView>('POST', '/v1/leave', { dryRun: true }).catch(toTaskOrgError);
  if (answer instanceof TaskOrgError) return answer;
  const [obstacles = [], hint] = [answer.obstacles, 'change or remove those tasks and volumes'];
  return obstacles.length > 0 ? refused(`this machine cannot leave: ${obstacles.join('; ')}`, hint) : undefined;
}

async function warnOfOnlyCopies(client: ApiClient, { self, peers }: ClusterView, handsOver: boolean): Promise<void> {
  const { name, onlyCopies = [] } = await client.get<NodeView>(`/v1/nodes/${self}`);
  const remedy = peers.length === 1 ? 'first run task-org backup export --all --to DIR' : undefined;
  const lost = onlyCopies.filter(({ inTrash }) => inTrash || !handsOver);
  for (const warning of onlyCopyWarnings(name, lost, Date.now(), remedy)) printWarnings([warning]);
}

function requireGone(left: readonly string[]): void {
  for (const name of left) note(`not removed: ${name}`);
  if (left.length > 0) throw refused('task-org is not fully removed', 'correct that, and run this command again');
}

async function removeProgram(isUsed: boolean): Promise<void> {
  if (isUsed) return print('the program stays, because another peer is running or installed');
  if (OWNS_RELEASES) requireGone(await sweep([programFiles]));
  await removeIfEmpty(releasesBase());
  // Another user's cache may be out of reach, and does no harm.
  await Promise.try(() => rm(codeCacheBase(), { recursive: true, force: true })).catch(() => {});
  if (existsSync(PACKAGE_DIR)) print('to remove the package, run: sudo apt-get remove task-org');
  else if (PROGRAM_DIR.endsWith('/lib/node_modules/task-org'))
    print('to remove the package, run: npm uninstall --global task-org');
  else if (existsSync(PROGRAM_DIR)) print(`the program stays in ${PROGRAM_DIR}`);
}

async function uninstall(options: Options): Promise<void> {
  if (options.host !== undefined || options.context !== undefined)
    throw new TaskOrgError('invalid_input', 'uninstall works only on this machine', {
      hint: 'leave out --host and --context',
    });
  const named = options.dataDir ?? process.env.TASKORG_DATA_DIR;
  const dir = chooseDataDir(named && expandDataDir(named));
  const service = [installedService()].find((one) => one && realPath(one.dataDir) === realPath(dir));
  Object.assign(process.env, service?.env);
  const peer = await readPeer(service?.dataDir ?? dir);
  const others = await otherPeers(peer);
  const original = others.find(({ nodes }) => nodes.some((id) => peer.nodes.includes(id)));
  if (original) throw refused(`${dir} is a copy of ${original.dir}, whose peer is running`, 'delete the copy by hand');
  const hasData = isDataDir(dir);
  if (named && !hasData && !service && namesIn(dir).length > 0)
    throw refused(`${dir} is not a peer's data directory`, 'check --data-dir');
  const requireNoMounts = (own?: string[]): void => {
    const [mount] = options.volumes ? foreignMounts(peer.dir, own) : [];
    if (mount) throw refused(`${mount} is a mount point, so no data is deleted`, 'unmount it, or leave out --volumes');
  };
  requireNoMounts();

  const client = new ApiClient({ host: `unix:${join(dir, 'api.sock')}` });
  const view = await client
    .json<ClusterView>('GET', '/v1/cluster', undefined, AbortSignal.timeout(ANSWER_MS))
    .catch(() => undefined);
  const obstacle = await whyNotLeave(client, peer, view);
  if (obstacle && !options.force)
    throw refused(
      obstacle.message,
      `${obstacle.hint ?? 'try again'}; or add --force to uninstall without leaving. Nothing was changed`,
    );
  const leaves = view !== undefined && view.peers.length > 1 && obstacle === undefined;
  const isProgramUsed = others.length > 0 || (!service && installedService() !== undefined);
  const steps = [
    obstacle && `NOT leave the cluster (${obstacle.message})`,
    leaves && "move this machine's tasks and data to the other machines, and leave the cluster",
    !leaves && (view ? 'stop and back up the tasks' : 'kill any tasks that still run, without a backup'),
    `remove the peer's ${service ? 'service, ' : ''}containers, processes, mounts, firewall rules and interfaces`,
    `${options.volumes ? 'DELETE' : 'keep'} the data in ${dir} and in the peer's Docker volumes`,
    !options.volumes && "delete the cluster's keys here, unless the data that stays may need them",
    !isProgramUsed && OWNS_RELEASES && programFiles().length > 0 && `remove the program from ${releasesBase()}`,
  ];
  note('This will:');
  for (const step of steps) if (step) note(`  - ${step}`);
  // An orderly leave hands over all but the trash, or fails. With --force, the command goes on after such a failure.
  if (view && (leaves || obstacle || options.volumes)) await warnOfOnlyCopies(client, view, leaves && !options.force);
  else if (!view && hasData && options.volumes && !hasLeft(dir))
    printWarnings(['the peer does not answer, so it is unknown which backups only this machine has']);
  await confirm('Uninstall task-org?', options.yes);

  let isMember = obstacle !== undefined;
  if (leaves)
    try {
      await leaveCluster(client, view.self, options.timeout);
      for (const poll = new Poll(100, ANSWER_MS); supervisorPid(dir) && !poll.isOverdue;) await poll.pause();
    } catch (error) {
      const { message } = toTaskOrgError(error);
      if (!options.force)
        throw refused(message, `nothing was removed; run this again, or to stay: task-org node undrain ${view.self}`);
      note(`warning: ${message}`);
      isMember = true;
    }
  if (view) await stopPeer(dir, 'SIGUSR2');
  for (const { remove } of peerProcesses(peer)) await remove?.();
  if (service) await uninstallService(service);
  if (service) await removeIfEmpty(dirname(serviceFile()));
  requireGone(await cleanMachine(peer, options.volumes === true));
  // The others cannot know that its containers are gone, so they need --force.
  if (isMember)
    print(
      `the cluster still lists this machine; on another one, run: task-org node rm --force ${view?.self ?? peer.nodes[0] ?? 'NAME'}`,
    );

  if (options.volumes && hasData) {
    const shared = sharedClusters(peer, others, [
      ...(await listEngine('/containers/json')),
      ...(await listEngine('/networks')),
    ]);
    requireGone(await sweep([() => volumes(peer, shared)], DELETE_MS));
    requireNoMounts([]);
    await deleteData(peer);
  }
  const keptKeys = hasData && !options.volumes ? await deleteKeys(peer) : [];
  print(hasData || service ? 'the peer is removed' : `there is no peer in ${dir}`);
  if (namesIn(dir).length > 0)
    print(options.volumes ? `kept: files in ${dir} that are not the peer's` : `kept: the data directory ${dir}`);
  for (const { dir, reason } of keptKeys)
    print(`kept: the cluster's keys in ${dir}, because ${reason}; --volumes deletes them with the data`);
  for (const { name } of await volumes(peer))
    print(`kept: ${name}${options.volumes ? ', which another peer may use' : ''}`);
  await removeProgram(isProgramUsed);
}

export function uninstallCommand(program: Command): void {
  const command = program
    .command('uninstall')
    .description(
      "leave the cluster, and remove this machine's containers, mounts, firewall rules, interfaces, service and program",
    )
    .option('-v, --volumes', "also delete the data directory and the peer's Docker volumes")
    .option('--force', 'go on even if this machine cannot leave its cluster')
    .option('-y, --yes', 'do not ask for confirmation')
    .option('--timeout <duration>', 'maximum wait for each move', wholeSeconds(1), MOVE_TIMEOUT_S)
    .addHelpText('after', examples('task-org uninstall', 'task-org uninstall --volumes --yes'));
  command.action(() => uninstall(command.optsWithGlobals<Options>()));
}
