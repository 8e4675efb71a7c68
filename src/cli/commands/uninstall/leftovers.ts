import { existsSync, lstatSync, readlinkSync } from 'node:fs';
import { rmdir } from 'node:fs/promises';
import { basename, dirname, join, relative } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { CLUSTER_FILES } from '#adapters/data-dir/cluster-change.ts';
import { takeLayerBack } from '#adapters/docker/container-layer.ts';
import { type ContainerSummary, LABEL } from '#adapters/docker/container-spec.ts';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { subPathLeftovers } from '#adapters/docker/sub-path-mounts.ts';
import { releasesBase } from '#adapters/host/own-release.ts';
import { readText } from '#adapters/host/sysfs.ts';
import { cgroupMounts, cgroupTree } from '#adapters/process/cgroup-fs.ts';
import { isAlive, killTarget } from '#adapters/process/kill-target.ts';
import { argumentsOf, bootId, listProcesses } from '#adapters/process/proc-fs.ts';
import { isRunning, killNamed, readProcessFile } from '#adapters/process/process-file.ts';
import { parentCgroupName, removeCgroup } from '#adapters/process/replica-cgroup.ts';
import { readRecord, recordDirectories } from '#adapters/process/replica-record.ts';
import { leaseDirName } from '#boot/lease-dir.ts';
import { OwnMounts } from '#features/applications/host-access/service.ts';
import { COMMANDS, commandsDir, releasesDir } from '#features/cluster/local-install/client.ts';
import { removeTree } from '#features/compute/job-files/service.ts';
import { liveFolderLeftovers } from '#features/data/live-folders/service.ts';
import { networkLeftovers } from '#features/network/service-network/service.ts';
import { deviceAt, mountsBelow, unmount } from '#features/data/replication/client.ts';
import { SecretFiles } from '#features/applications/secrets/service.ts';
import { testStackLeftovers } from '#features/applications/test-stacks/service.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Leftover } from '#services/feature-service.ts';
import { isArchive, MARKERS, namesIn, type Peer, realPath } from './peer.ts';

// Finds what a peer has on its machine without the peer's help: by labels, names, and the files in its data directory.

type Finder = () => Leftover[] | Promise<Leftover[]>;
type Labelled = ContainerSummary & { readonly Name: string };

const ROUNDS = 4;
/** A step can wait for a replicated volume, until a later step has ended the volume server. */
const STEP_MS = 20_000;
const OWN_MOUNT = /^((run\/)?mounts\/[^/]+|(previous-cluster-\d+\/)?replicated\/[^/]+\/mount|stack-copies\/.+)$/;
/** Named one by one, because users keep files of their own in the data directory. */
const PEER_FILES =
  `bind-cover bind-homes.json caddy git-clones hostnames-recorded view mounts upgrade reserve fetched-images.json known-addresses.json known-addresses.json.tmp join-request join-error duplicate-identity peer.log peer.log.1
  api.port api.sock net.sock view.sock volumes.sock live.sock folders.sock live-folders.json synced-folders moves run`.split(
    /\s+/,
  );

/** Removes what the finders find, in their order, and looks again. Returns what is still there, or could not be checked. */
export async function sweep(finders: readonly Finder[], stepMs = STEP_MS): Promise<string[]> {
  const errors = new Map<string, string>();
  for (let round = 0; ; round++) {
    const left = new Set<string>();
    for (const find of finders) {
      const found = await (async () => find())().catch((error: Error): Leftover[] => [
        { name: `not checked: ${error.message}` },
      ]);
      const removals = found.map(async ({ name, remove }) => {
        left.add(name + (errors.get(name) ?? ''));
        if (round < ROUNDS)
          await unlessAborted((async () => remove?.())(), AbortSignal.timeout(stepMs)).catch((error: Error) =>
            errors.set(name, ` (${error.message})`),
          );
      });
      await Promise.all(removals);
    }
    if (left.size === 0 || round === ROUNDS) return [...left];
    await sleep(round * 1000);
  }
}

/** Empty on a machine without an engine. Rejects if there is one that does not answer. */
export async function listEngine(path: '/containers/json' | '/networks' | '/volumes'): Promise<Labelled[]> {
  try {
    const call = { method: 'GET', path, query: { all: true }, timeoutMs: STEP_MS } as const;
    const answer = await new EngineApi().call<Labelled[] | { Volumes: Labelled[] | null }>(call);
    return (Array.isArray(answer) ? answer : (answer.Volumes ?? [])).filter(({ Labels }) => Labels);
  } catch (error) {
    if (
      process.env.DOCKER_HOST ||
      existsSync('/var/lib/docker/containers') ||
      toTaskOrgError(error).code !== 'no_runtime'
    )
      throw error;
    return [];
  }
}

const removeInEngine = (path: string, query = {}) => new EngineApi().call({ method: 'DELETE', path, query });
const isOf = ({ nodes }: Peer, { Labels }: Labelled): boolean =>
  nodes.some((id) => Labels[LABEL.node] === id || Labels['task-org.code'] === `task-org-code-${id.slice(-12)}`);

/** The clusters in which another peer on this machine is too. Volumes and the network belong to a cluster, not to a peer. */
export function sharedClusters(
  peer: Peer,
  others: readonly Peer[],
  objects: readonly Labelled[],
): Set<string | undefined> {
  const foreign = objects.filter((one) => !isOf(peer, one)).map(({ Labels }) => Labels[LABEL.cluster]);
  return new Set([...foreign, ...others.flatMap(({ clusters }) => clusters.map(({ id }) => id))]);
}

const containers = async (peer: Peer, withVolumes: boolean): Promise<Leftover[]> =>
  (await listEngine('/containers/json'))
    .filter((one) => isOf(peer, one))
    .map(({ Id, Names }) => ({
      name: `container ${Names?.[0]?.slice(1)}`,
      remove: async () => {
        // The engine cannot kill a container that was frozen without its knowledge.
        await killTarget({ type: 'cgroup', paths: [`/${Id}`] });
        await takeLayerBack(new EngineApi(), Id);
        await removeInEngine(`/containers/${Id}`, { force: true, v: withVolumes });
      },
    }));

async function processTasks({ dir, nodes, clusters }: Peer): Promise<Leftover[]> {
  const found: Leftover[] = [];
  for (const parent of ['copies', 'sandbox/process/copies'])
    for (const replica of await recordDirectories(join(dir, parent))) {
      const record = await readRecord(replica);
      if (record?.bootId !== bootId()) continue;
      const target = { type: 'process-group', pgid: record.pid, startTicks: record.startTicks } as const;
      if (isAlive(target)) found.push({ name: `process task ${record.copyId}`, remove: () => killTarget(target) });
    }
  const names = clusters.flatMap(({ id }) => nodes.map((node) => parentCgroupName(id, node)));
  for (const path of cgroupMounts().flatMap((mount) => cgroupTree(mount.dir)))
    if (names.includes(basename(path).replace(/-sandbox$/, '')))
      found.push({
        name: `cgroup ${path}`,
        remove: () => killTarget({ type: 'cgroup', paths: [path] }).then(() => removeCgroup([path])),
      });
  return found;
}

/** Helpers that were given one of these files. Each leads a session, which holds its children. */
function helpers(files: readonly string[]): Leftover[] {
  const names = files.map((file) => basename(file));
  const isOurs = (arg: string): boolean =>
    arg.startsWith('/') && names.includes(basename(arg)) && files.includes(join(realPath(dirname(arg)), basename(arg)));
  return listProcesses().flatMap(({ pid, session, startTicks }) => {
    const [program = '', ...args] = pid === session && pid !== process.pid ? argumentsOf(pid) : [];
    const file = /^(node|nodejs|sh)$/.test(basename(program)) && args.find(isOurs);
    const remove = () => killTarget({ type: 'process-group', pgid: pid, startTicks });
    return file ? { name: `process ${pid} (${file})`, remove } : [];
  });
}

/** Each would start the next again. The supervisor may share its process group with the user's shell. */
export const peerProcesses = ({ dir }: Peer, files = ['upgrader.pid', 'boot.lock', 'agent.pid']): Leftover[] =>
  files.flatMap((file) => {
    const named = readProcessFile(join(dir, 'run', file));
    if (named === undefined || !isRunning(named)) return [];
    const target = { type: 'process-group', pgid: named.pid, startTicks: named.startTicks } as const;
    return {
      name: `process ${named.pid} (${file})`,
      remove: () => (file === 'boot.lock' ? killNamed(named) : killTarget(target)),
    };
  });

const ownMounts = (dir: string): string[] =>
  [...mountsBelow(dir)].filter((path) => OWN_MOUNT.test(relative(dir, path)));
const ownNames = (dir: string): string[] =>
  namesIn(dir).filter(
    (name) => isArchive(name) || [...CLUSTER_FILES, ...PEER_FILES, ...MARKERS].includes(name.replace(/\.tmp$/, '')),
  );

/** Mounts that deleting the data would cross into, other than those that the peer made. */
export const foreignMounts = (dir: string, own = ownMounts(dir)): string[] =>
  [...mountsBelow(dir)].filter(
    (path) => !own.includes(path) && ownNames(dir).includes(relative(dir, path).split('/')[0] ?? ''),
  );

/** A loop device is released with its last user. Its number may then be given to another, with another sequence number. */
function loopDevices(dir: string): Finder {
  const stateOf = (device: string) =>
    ['loop/backing_file', 'diskseq'].map((file) => readText(`/sys/block/${basename(device)}/${file}`)).join();
  const devices = ownMounts(dir)
    .map(deviceAt)
    .filter((device) => device.startsWith('/dev/loop'));
  const before = devices.map(stateOf);
  return () =>
    devices.filter((device, i) => stateOf(device) === before[i]).map((device) => ({ name: `loop device ${device}` }));
}

const paths = (all: readonly string[]): Leftover[] =>
  all
    .filter((path) => lstatSync(path, { throwIfNoEntry: false }))
    .map((path) => ({ name: path, remove: () => removeTree(path) }));
export const removeIfEmpty = (dir: string): Promise<void> => rmdir(dir).catch(() => {});

/** Returns what is left. Tasks go before their volumes, and the guard, which enforces their leases, only when all are gone. */
export async function cleanMachine(peer: Peer, withVolumes: boolean): Promise<string[]> {
  const { dir, givenDir, clusters } = peer;
  const network = async (): Promise<Leftover[]> => {
    const all = await listEngine('/networks');
    const own = clusters.filter(({ id }) => all.every((one) => one.Labels[LABEL.cluster] !== id || isOf(peer, one)));
    return [
      ...(await Promise.all(own.map((cluster) => networkLeftovers(cluster.id, cluster.dir)))).flat(),
      ...all
        .filter((one) => isOf(peer, one))
        .map(({ Id, Name }) => ({ name: `Docker network ${Name}`, remove: () => removeInEngine(`/networks/${Id}`) })),
    ];
  };
  const left = await sweep([
    () => peerProcesses(peer),
    () => containers(peer, withVolumes),
    () => processTasks(peer),
    () => testStackLeftovers(dir, peer.nodes),
    () => subPathLeftovers(new EngineApi(), peer.nodes),
    () => ownMounts(dir).map((path) => ({ name: `mount ${path}`, remove: () => unmount(path, true) })),
    () =>
      [dir, givenDir]
        .map((one) => new OwnMounts(one))
        .flatMap((shares) => (shares.isInUse() ? { name: 'mounted shares', remove: () => shares.unmountAll() } : [])),
    () => peerProcesses(peer, ['volume-server.pid']),
    () => helpers(['net.sock', 'view.sock', 'live.sock', 'run/volume-server.pid'].map((name) => join(dir, name))),
    () => liveFolderLeftovers(dir),
    loopDevices(dir),
    network,
  ]);
  if (left.length > 0) return left;
  const roots = ['/run/task-org', `/run/user/${process.getuid?.()}/task-org`];
  const leaseDirs = roots.map((root) => join(root, leaseDirName(dir)));
  const secretDirs = [dir, givenDir].flatMap((one) => new SecretFiles(one).roots);
  const guards = () => helpers([...leaseDirs, join(dir, 'run')].map((one) => join(one, 'guard.sh')));
  left.push(...(await sweep([guards, () => paths([...new Set([...leaseDirs, ...secretDirs])].filter(existsSync))])));
  await Promise.all(roots.map(removeIfEmpty));
  return left;
}

export const volumes = async (peer: Peer, shared: ReadonlySet<string | undefined> = new Set()): Promise<Leftover[]> =>
  (await listEngine('/volumes'))
    .filter(
      (one) =>
        isOf(peer, one) ||
        (!one.Labels[LABEL.node] &&
          peer.clusters.some(({ id }) => id === one.Labels[LABEL.cluster] && !shared.has(id))),
    )
    .map(({ Name }) => ({ name: `Docker volume ${Name}`, remove: () => removeInEngine(`/volumes/${Name}`) }));

/** The files that identify the peer go last, so that an interrupted run can be repeated. */
export async function deleteData({ dir }: Peer): Promise<void> {
  // Beside the peer's records, this folder has the user's files that adopt saved from containers. Those stay.
  const adopted = join(dir, 'adopted');
  for (const name of namesIn(adopted)) if (name.endsWith('.json')) await removeTree(join(adopted, name));
  await removeIfEmpty(adopted);
  const rank = (name: string): number => MARKERS.indexOf(name);
  for (const name of ownNames(dir).sort((a, b) => rank(a) - rank(b))) await removeTree(join(dir, name));
  await removeIfEmpty(dir);
}

/** The unpacked releases, and the commands that lead to them. */
export function programFiles(): Leftover[] {
  const leadsThere = (path: string): boolean =>
    (lstatSync(path, { throwIfNoEntry: false })?.isSymbolicLink()
      ? readlinkSync(path)
      : readText(path, 'utf8')
    )?.includes(`${releasesBase()}/`) === true;
  const commands = COMMANDS.map((name) => join(commandsDir(), name)).filter(leadsThere);
  return paths([...commands, join(releasesBase(), 'current'), releasesDir()]);
}
