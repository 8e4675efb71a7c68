import { hash } from 'node:crypto';
import { dirname } from 'node:path';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { resolveSubPath } from '../data-dir/sub-path.ts';
import { replicatedDirectory, volumeDirectory } from './container-data.ts';
import { type ImageMount, type Owner, volumeLabels, volumeName } from './container-spec.ts';
import { type DatabaseLink, planDatabaseLink } from './database-links.ts';
import type { EngineApi } from './engine-api.ts';
import type { ContainerBody } from './image-health.ts';
import { localVolumeMounts } from './local-volumes.ts';
import { linkSubPaths } from './sub-path-mounts.ts';

const ENGINE_TIMEOUT_MS = 30_000;

export interface ResolvedMounts {
  /** The directory for `withSubPathsMounted`. */
  readonly subPathLinks: string | undefined;
  readonly databases: readonly DatabaseLink[];
}

/** Rewrites, in a container's create request, the mounts of its group's volumes, of replicated ones and of parts of volumes. */
export async function resolveMounts(
  api: EngineApi,
  owner: Owner,
  replica: DesiredReplica,
  body: object,
  imageMounts: readonly ImageMount[],
  engineDir: string,
): Promise<ResolvedMounts> {
  const { Mounts } = (body as { HostConfig: { Mounts: Record<string, unknown>[] } }).HostConfig;
  const adopted = imageMounts.map(({ name, path }) => ({ name, path, readOnly: false }));
  const replaceable: { Source: string }[] = [];
  const databases: DatabaseLink[] = [];
  const volumes: TaskSpec['volumes'] = [...replica.spec.volumes, ...adopted];
  const paths = volumes.map(({ path }) => path);
  for (const { name, path, readOnly, subPath, seed, noCopy } of volumes) {
    const inGroup = replica.sharedVolumes?.get(name) ?? imageMounts.find((mount) => mount.path === path)?.directory;
    const shared = inGroup ?? (await replicatedDirectory(replica, name));
    const at = Mounts.findIndex((mount) => mount.Target === path);
    const plain = Mounts[at];
    if (subPath !== undefined) {
      const dir = shared ?? (await volumeDirectory(api, owner, replica, name, AbortSignal.timeout(ENGINE_TIMEOUT_MS)));
      const link = readOnly ? undefined : await planDatabaseLink(replica.spec, { path, subPath, volume: dir }, paths);
      const Target = link?.target ?? path;
      const bind = { Type: 'bind', Source: await resolveSubPath(dir, subPath), Target, ReadOnly: readOnly };
      Mounts[at] = bind;
      if (link !== undefined) {
        const journals = { ...bind, Source: link.journals, Target: dirname(Target) };
        Mounts.push(journals);
        replaceable.push(journals);
        databases.push(link);
      }
      // No container can write to the directory above the top of a relative bind.
      if (seed === undefined || subPath !== SEED_CONTENT) replaceable.push(bind);
      // `docker volume prune` removes a volume that is only reached through a bind.
      if (shared === undefined && subPath === SEED_CONTENT)
        Mounts.push({ ...plain, Target: `/dev/.task-org-${at}`, ReadOnly: true });
    } else if (shared !== undefined) {
      // A volume rather than a bind, so that the engine fills it from the image while it is empty.
      const DriverConfig = { Name: 'local', Options: { type: 'none', o: 'bind', device: shared } };
      const Source = volumeName(owner, replica, `-shared-${hash('sha256', shared).slice(0, 16)}`);
      Mounts[at] = { ...plain, Source, VolumeOptions: { Labels: volumeLabels(owner), DriverConfig, NoCopy: noCopy } };
    }
  }
  Mounts.push(...localVolumeMounts(owner, replica.spec));
  const sources = replaceable.map(({ Source }) => Source);
  const links = await linkSubPaths(engineDir, owner, replica, sources);
  if (links !== undefined) for (const [i, bind] of replaceable.entries()) bind.Source = `${links}/${i}`;
  // Once a container that owns a group is no longer replicated, this is an engine volume, which `docker volume prune` would remove.
  const { spec, memberRoot } = replica;
  if (spec.group === undefined || imageMounts.length === 0) return { subPathLinks: links, databases };
  const Source = volumeName(owner, { ...replica, slot: 0, spec: { ...spec, name: spec.group } }, MEMBER_VOLUMES);
  if (memberRoot?.includes(`/${Source}/`))
    Mounts.push({ Type: 'volume', Source, Target: '/dev/.task-org-members', ReadOnly: true });
  return { subPathLinks: links, databases };
}

/**
 * For an engine with SELinux, which labels volumes for containers but not binds. Has it label the directories that we bind: parts of
 * volumes, `ownBinds`, and the binds that ask for it. Only `Binds` can do that, and its syntax allows no colon and no `recursive`.
 */
export function withSelinuxLabels(body: ContainerBody, { spec, ownBinds }: DesiredReplica): ContainerBody {
  const host = body.HostConfig as { Mounts: { Type: string; Source: string; Target: string; ReadOnly?: boolean }[] };
  const Binds: string[] = [];
  const Mounts: object[] = [];
  for (const mount of host.Mounts) {
    const { Type, Source, Target, ReadOnly } = mount;
    const bind = spec.binds?.find(({ source, target }) => source === Source && target === Target);
    const isOwn = ownBinds?.includes(Source) || !spec.binds?.some(({ source }) => source === Source);
    const label = isOwn ? 'z' : bind?.recursive === undefined && bind?.selinux;
    const modes = [ReadOnly ? 'ro' : 'rw', label, bind?.propagation].filter(Boolean);
    if (Type === 'bind' && label && !(Source + Target).includes(':')) Binds.push(`${Source}:${Target}:${modes.join()}`);
    else Mounts.push(mount);
  }
  return { ...body, HostConfig: { ...host, Binds, Mounts } };
}
