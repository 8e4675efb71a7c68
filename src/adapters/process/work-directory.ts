import { existsSync, readlinkSync, lstatSync } from 'node:fs';
import { chown, mkdir, realpath, rename, rm, symlink } from 'node:fs/promises';
import { dirname, join, relative, resolve } from 'node:path';
import { parseReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica, ObservedReplica } from '#core/reconcile/types.ts';
import { type DataPart, dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatGeneration } from '#model/generation.ts';
import { ownMounts } from '#model/task-mounts.ts';
import { resolveUser } from './users.ts';
import { partDirectory } from '../data-dir/data-root.ts';
import { resolveSubPath } from '../data-dir/sub-path.ts';

export interface Environment {
  readonly cwd: string;
  readonly env: Readonly<Record<string, string>>;
}

/** Of the peer's own environment only this reaches a task: the rest may hold secrets. */
const INHERITED = ['PATH', 'LANG', 'TZ', 'TMPDIR'];
const DEFAULT_PATH = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin';

/**
 * Makes the work directory of the replica's slot (kept over restarts and generations) and its volumes, and the environment
 * that names them. A volume mounted at `/data` is `data` in the work directory and TASKORG_VOLUME_<NAME>.
 */
export async function prepareEnvironment(
  dataDir: string,
  replica: DesiredReplica,
  ports: ObservedReplica['ports'],
  user: { readonly uid: number | null; readonly gid: number | null },
): Promise<Environment> {
  const { spec } = replica;
  const work = workDirectory(dataDir, replica);
  await makeFor(work, user);
  const env: Record<string, string> = { PATH: DEFAULT_PATH, HOME: work };
  for (const name of INHERITED) if (process.env[name] !== undefined) env[name] = process.env[name];
  for (const port of ports) env[`PORT_${port.container}`] ??= String(port.host);
  if (ports[0]) env.PORT = String(ports[0].host);
  if (replica.gpuIds !== undefined) {
    // The order in which nvidia-smi numbers them.
    env.CUDA_DEVICE_ORDER = 'PCI_BUS_ID';
    env.CUDA_VISIBLE_DEVICES = replica.gpuIds.filter((id) => !id.startsWith('/')).join(',');
  }
  Object.assign(env, spec.env);
  if (replica.gpuIds !== undefined) env.TASKORG_GPUS = replica.gpuIds.join(',');
  for (const volume of spec.volumes) {
    const root = replica.sharedVolumes?.get(volume.name) ?? volumeDirectory(dataDir, replica, volume.name);
    await makeFor(root, user);
    const dir = volume.subPath === undefined ? root : await resolveSubPath(root, volume.subPath);
    env[`TASKORG_VOLUME_${volume.name.replace(/[^A-Za-z0-9]/g, '_').toUpperCase()}`] = dir;
    await linkVolume(work, volume.path, dir);
  }
  env.TASKORG_TASK = spec.name;
  env.TASKORG_SLOT = String(replica.slot);
  env.TASKORG_GENERATION = formatGeneration(replica.generation);
  env.TASKORG_WORKDIR = work;
  const cwd = resolve(work, spec.workdir);
  if (cwd.startsWith(`${work}/`)) await makeFor(cwd, user);
  else if (cwd !== work && !existsSync(cwd))
    throw new TaskOrgError('runtime_failed', `the workdir ${cwd} does not exist on this machine`, {
      hint: 'create it there, or use a relative path',
    });
  return { cwd, env };
}

/**
 * A replica that lost against another of its slot: its logs and its slot's work directory become a branch, so that a later replica
 * of the slot here starts with a directory of its own. Volumes stay where they are, under their names.
 */
export async function setAside(dataDir: string, replicaId: string, replicaDir: string): Promise<void> {
  const branch = join(dataDir, 'branches', replicaId);
  await mkdir(branch, { recursive: true, mode: 0o700 });
  const name = parseReplicaId(replicaId);
  const moves: [string, string][] = [[replicaDir, join(branch, 'logs')]];
  if (name) moves.push([ownWorkDirectory(dataDir, name), join(branch, 'work')]);
  for (const [from, to] of moves) await moveBeside(from, to);
}

/** Moves to `to`, or to `to-2` and so on if that exists: a replica id may be used again after each partition. */
async function moveBeside(from: string, to: string): Promise<void> {
  for (let n = 1; ; n++)
    try {
      return await rename(from, n === 1 ? to : `${to}-${n}`);
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === 'ENOENT') return; // moved by an earlier try
      if (code !== 'ENOTEMPTY' && code !== 'EEXIST') throw error;
    }
}

/** Each slot has volumes of its own: they move with it. */
const volumeDirectory = (dataDir: string, replica: DesiredReplica, name: string): string =>
  partDirectory(replica.dataRoot ?? dataDir, dataSetOf(replica.spec.name, replica.slot), `volume/${name}`);

/** The directories that hold the slot's data. Their part names are the same on every machine. */
export async function dataParts(dataDir: string, replica: DesiredReplica): Promise<DataPart[]> {
  const user = resolveUser(replica.spec.user);
  const parts = [
    { name: 'work', path: workDirectory(dataDir, replica) },
    ...[...new Set(ownMounts(replica.spec).map((v) => v.name))].map((name) => ({
      name: `volume/${name}`,
      path: volumeDirectory(dataDir, replica, name),
    })),
  ];
  for (const part of parts) await makeFor(part.path, user);
  return parts;
}

const workDirectory = (dataDir: string, replica: DesiredReplica): string =>
  replica.dataRoot === undefined
    ? ownWorkDirectory(dataDir, replica)
    : partDirectory(replica.dataRoot, dataSetOf(replica.spec.name, replica.slot), 'work');

const ownWorkDirectory = (dataDir: string, replica: Pick<DesiredReplica, 'taskId' | 'slot'>): string =>
  join(dataDir, 'work', `${replica.taskId}.${replica.slot}`);

async function makeFor(dir: string, user: { readonly uid: number | null; readonly gid: number | null }): Promise<void> {
  // Only a directory just made is given away: what stands in it belongs to whoever wrote it.
  const made = await mkdir(dir, { recursive: true, mode: 0o755 });
  if (made !== undefined && user.uid !== null) await chown(dir, user.uid, user.gid ?? user.uid);
}

async function linkVolume(work: string, path: string, dir: string): Promise<void> {
  const link = resolve(work, `./${path}`);
  if (!link.startsWith(`${work}/`))
    throw new TaskOrgError('invalid_input', `the volume path ${path} leads out of the task's work directory`);
  await mkdir(dirname(link), { recursive: true });
  // The link is in the work directory's backups: it must read the same on every machine, wherever its data directory is.
  const target = relative(await realpath(dirname(link)), await realpath(dir));
  try {
    await symlink(target, link);
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code !== 'EEXIST') throw cause;
    if (lstatSync(link).isSymbolicLink()) {
      if (readlinkSync(link) === target) return;
      // of another volume before
      await rm(link);
      await symlink(target, link);
      return;
    }
    throw new TaskOrgError('invalid_input', `something else exists at ${path} in the task's work directory`, {
      hint: 'mount the volume at another path',
    });
  }
}
