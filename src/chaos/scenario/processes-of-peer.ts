import { readFileSync, readlinkSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { readText, writeText } from '#adapters/host/sysfs.ts';
import { cgroupMounts, cgroupsOf, directoryOf } from '#adapters/process/cgroup-fs.ts';
import { listProcesses, readProcStat } from '#adapters/process/proc-fs.ts';
import { removeClusterCgroups } from '#adapters/process/replica-cgroup.ts';
import { commandLine, signalPid } from './hosts/processes.ts';

/** Environment mark of everything a stage starts; children that keep their environment carry it on. */
export const STAGE_MARK = 'SCENARIO_PEER_DIR';
/** One that waits for a busy disk dies only when that has answered. */
const SWEEP_TIMEOUT_MS = 60_000;

/**
 * Every process of one local peer: boot, agent, guard and replicas, whatever session or group they have put themselves
 * into. Found by descent from boot, by session, by their place below the data directory, and by the mark in their
 * environment. Zombies do not count.
 */
export function processesOfPeer(rootPid: number | undefined, dataDir: string): readonly number[] {
  const all = listProcesses().filter((one) => one.state !== 'Z' && one.pid !== process.pid);
  const found = new Set<number>(
    all.filter((one) => one.pid === rootPid || belongs(one.pid, dataDir)).map((one) => one.pid),
  );
  const own = readProcStat(process.pid)?.session;
  for (let grew = true; grew;) {
    grew = false;
    const sessions = new Set(
      all.filter((one) => found.has(one.pid) && one.session !== own && one.session !== 0).map((one) => one.session),
    );
    for (const one of all) {
      if (found.has(one.pid) || !(found.has(one.ppid) || sessions.has(one.session))) continue;
      found.add(one.pid);
      grew = true;
    }
  }
  return [...found];
}

/** Kills them all, boot first, and sweeps until none is left. Returns epoch ms of the first signal. */
export async function killPeer(rootPid: number | undefined, dataDir: string): Promise<number> {
  const atMs = Date.now();
  if (rootPid !== undefined) signalPid(rootPid, 'SIGKILL');
  const deadline = atMs + SWEEP_TIMEOUT_MS;
  for (let left = processesOfPeer(rootPid, dataDir); left.length > 0; left = processesOfPeer(rootPid, dataDir)) {
    for (const pid of left) signalPid(pid, 'SIGKILL');
    for (const pid of left) thawReplica(pid);
    if (Date.now() > deadline) throw new Error(`processes of the peer in ${dataDir} do not die: ${left.join(', ')}`);
    await delay(2);
  }
  return atMs;
}

/** On cgroup v1, a replica that its peer had frozen dies only when it is thawed. */
function thawReplica(pid: number): void {
  const group = cgroupsOf(pid)?.get('freezer');
  if (!group?.includes('/taskorg-')) return;
  const mount = cgroupMounts().find(({ controllers }) => controllers.includes('freezer'));
  const dir = mount && directoryOf(mount, group);
  if (dir !== undefined) writeText(`${dir}/freezer.state`, 'THAWED');
}

/** After all peers of a local cluster were killed, and before their data directories are deleted. */
export async function removeCgroupsOfPeers(dataDirs: readonly string[]): Promise<void> {
  const ids = dataDirs.flatMap(
    (dir) => /"clusterId": ?"([^"]+)"/.exec(readText(`${dir}/cluster.json`) ?? '')?.[1] ?? [],
  );
  for (const id of new Set(ids)) await removeClusterCgroups(id);
}

function belongs(pid: number, dataDir: string): boolean {
  const inside = (path: string): boolean => path === dataDir || path.startsWith(`${dataDir}/`);
  try {
    if (inside(readlinkSync(`/proc/${pid}/cwd`))) return true;
    if (commandLine(pid).some((word) => word.includes(dataDir))) return true;
    // A replica has no stage mark, but has TASKORG_WORKDIR. Its cwd no longer identifies it once the disk is unmounted.
    const environ = readFileSync(`/proc/${pid}/environ`, 'latin1').split('\0');
    return environ.some((one) => one === `${STAGE_MARK}=${dataDir}` || one.startsWith(`TASKORG_WORKDIR=${dataDir}/`));
  } catch {
    return false; // gone, or somebody else's
  }
}
