import { posix } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { LIMITS } from '#model/limits.ts';
import type { TaskDocument } from '#model/task-document-schema.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  type Candidate,
  type DeployedTask,
  type Group,
  groupsOf,
  NAMED_OWNER_SUFFIX,
  OWNER_COMMAND,
} from './grouping.ts';
import {
  ADOPTED_SUFFIX,
  anonymousVolume,
  bindVolume,
  digest,
  importSeed,
  isAdoptedSeed,
  type KnownVolumes,
  LIVE_SUFFIX,
  namedVolume,
  seedName,
  validName,
} from './names.ts';

export { type DeployedTask, deployedTasks, NAMED_OWNER_SUFFIX } from './grouping.ts';
export {
  anonymousVolume,
  baseSeed,
  bindVolume,
  importSeed,
  isAdoptedSeed,
  isBindVolume,
  isEmptySeed,
  isLiveSeed,
  isProjectVolume,
  type KnownVolumes,
  mayBeBindOf,
  seedPrefix,
  validName,
} from './names.ts';

// From a project's named volumes and relative binds to task fields. Pure.

export interface Mount {
  readonly type: 'volume' | 'bind';
  /** A volume's key in the project ('' if anonymous), or the absolute path that a relative bind resolves to. */
  readonly source: string;
  readonly target: string;
  readonly readOnly: boolean;
  readonly subPath?: string | undefined;
  readonly noCopy?: boolean;
  /** The volume's name in Docker, if that is not `PROJECT_KEY`. */
  readonly dockerName?: string | undefined;
  readonly isExternal?: boolean;
  /** Of a volume that replaces a host path: that path. `source` is then the path that the service binds, at or below it. */
  readonly importedFrom?: string;
  /** The same for a folder that `adopt` copied, which has no seed until git delivers files to it. `storedAs`: its path as the project's files write it. */
  readonly adopted?: { readonly root: string; readonly storedAs: string };
  /** Of a bind: it is identified by its absolute path, wherever the project's directory is. */
  readonly isAbsolute?: boolean;
  /** Of a bind: it is to become a live folder. */
  readonly isLive?: boolean;
}

export interface ServiceMounts {
  readonly name: string;
  readonly taskName: string;
  readonly replicas: number;
  readonly global?: boolean;
  readonly mounts: readonly Mount[];
  readonly backup?: TaskDocument['backup'] | undefined;
  /** The name that the project gives its group. */
  readonly group?: string | undefined;
  /** Names of the services whose machine it must share. */
  readonly runsWith?: readonly string[];
  /** Some service runs with it, if only in a profile that is not enabled. */
  readonly isJoined?: boolean;
}

export interface MountProject {
  readonly name: string;
  /** Binds are identified relative to it, so that another checkout finds the same data. */
  readonly directory: string;
  /** The stack's tasks that will remain. Groups keep their owners, and include deployed services that share a volume. */
  readonly deployed?: readonly DeployedTask[];
  /** The named volumes that the stack has had. */
  readonly knownVolumes?: KnownVolumes;
  /** By volume: the seeds to use, where there is no directory to read. */
  readonly seeds?: ReadonlyMap<string, string>;
}

export interface MountPlan {
  readonly project: string;
  /** By service. A member of a group has no `backup` of its own. */
  readonly fields: Map<string, { volumes: TaskSpec['volumes']; group?: string }>;
  /** One more task for each group: it holds the volumes. */
  readonly owners: TaskDocument[];
  /** Whether each mount survives the loss of its machine. */
  readonly verdicts: { service: string; target: string; survives: boolean; reason: string }[];
  /** Which task holds which volume. `path` is set for binds, `dockerName` for named volumes. `isData`: not a read-only copy. */
  readonly holdings: (Store & { task: string; isData: boolean; backedUp: boolean })[];
}

/** What one or more mounts refer to. */
interface Store {
  readonly volume: string;
  readonly path?: string;
  readonly seed?: string;
  readonly dockerName?: string;
  readonly isExternal?: boolean;
  readonly importedFrom?: string;
  /** The folder that `adopt` copied into the volume's `content`. */
  readonly adoptedFrom?: string;
  readonly isLive?: boolean;
  /** Its path shows the volume's own files on this machine, so it has none to upload. */
  readonly isMounted?: boolean;
}

interface Use {
  readonly service: ServiceMounts;
  readonly mount: Mount;
  readonly store: Store;
  readonly subPath: string | undefined;
}

/** In place of the digest of a bind whose directory is a live folder now. It keeps its deployed seed. */
export const MOUNTED = 'mounted';

const isOff = (backup: ServiceMounts['backup']): boolean => backup === 'off' || backup === false;
const contains = (dir: string, path: string): boolean => `${path}/`.startsWith(`${dir}/`);

export const namedVolumesOf = ({ holdings }: Pick<MountPlan, 'holdings'>): KnownVolumes =>
  Object.fromEntries(
    holdings.flatMap(({ volume, dockerName: name, isExternal }) =>
      name === undefined ? [] : [[volume, { name, ...(isExternal && { isExternal }) }]],
    ),
  );

/** `digests`: of the content at each bind's path. Without them the plan can be shown but not deployed. */
export function planMounts(
  project: MountProject,
  services: readonly ServiceMounts[],
  digests: ReadonlyMap<string, string> = new Map(),
): MountPlan {
  const uses = usesOf(project, services, digests);
  const deployed = (project.deployed ?? []).filter(
    ({ name }) => !services.some((one) => one.global && one.taskName === name),
  );
  const others = deployed.filter(({ name, service }) => service && !services.some((one) => one.taskName === name));
  const written = new Set([
    ...uses.filter((use) => !use.mount.readOnly).map((use) => use.store.volume),
    ...others.flatMap(({ volumes }) => volumes.filter(({ readOnly }) => !readOnly).map(({ name }) => name)),
  ]);
  const isData = ({ store }: Use): boolean => store.path === undefined || written.has(store.volume);
  const plan: MountPlan = { project: project.name, fields: new Map(), owners: [], verdicts: [], holdings: [] };
  const owners = new Map<ServiceMounts, TaskDocument>();
  const candidates = services
    .filter((service) => !service.global)
    .map((service) => candidateOf(project, service, services, uses.filter(isData), written));
  for (const group of groupsOf(candidates, deployed, written)) {
    const members = services
      .filter(({ taskName }) => group.members.includes(taskName))
      .sort((a, b) => (a.name < b.name ? -1 : 1));
    const owner = ownerOf(group, members, uses.filter(isData), deployed, others);
    plan.owners.push(owner);
    for (const member of members) owners.set(member, owner);
  }
  for (const service of services) {
    const owner = owners.get(service);
    const volumes: TaskSpec['volumes'] = [];
    const own = uses.filter((use) => use.service === service);
    for (const use of own) {
      const { mount, store, subPath } = use;
      const holder = isData(use) ? owner : undefined;
      const { importedFrom } = store;
      // A seeded read-only volume would count as a copy of its seed, and get no backup.
      const seed =
        holder === undefined && (store.path !== undefined || written.has(store.volume)) ? store.seed : undefined;
      const { target, readOnly } = mount;
      volumes.push({
        name: store.volume,
        path: target,
        readOnly,
        ...(subPath && { subPath }),
        ...(mount.noCopy && { noCopy: true as const }),
        ...(seed && { seed }),
        ...(importedFrom && { importedFrom }),
      });
      const task = holder?.name ?? service.taskName;
      const backedUp = isData(use) && !service.global && !isOff((holder ?? service).backup);
      if (!plan.holdings.some((holding) => holding.task === task && holding.volume === store.volume))
        plan.holdings.push({ ...store, task, isData: isData(use), backedUp });
      const reason = isData(use) ? describe(service, holder, backedUp) : 'read-only copy of the project files';
      plan.verdicts.push({ service: service.name, target, survives: backedUp || !isData(use), reason });
    }
    plan.fields.set(service.name, { volumes, ...(owner && { group: owner.name }) });
  }
  return plan;
}

function describe(service: ServiceMounts, owner: TaskDocument | undefined, backedUp: boolean): string {
  if (service.global) return 'global service: each machine has its own copy, shared with no other service';
  if (!backedUp) return 'backups are off';
  return owner === undefined ? 'backed up' : `backed up and moved with the group ${owner.name}`;
}

const deployedSeed = (deployed: readonly DeployedTask[], volume: string): string | undefined =>
  deployed.flatMap(({ volumes }) => volumes).find(({ name, seed }) => name === volume && seed)?.seed;

function usesOf(
  project: MountProject,
  services: readonly ServiceMounts[],
  digests: ReadonlyMap<string, string>,
): Use[] {
  const binds = services.flatMap(({ mounts }) => mounts).filter(({ type }) => type === 'bind');
  // A bind inside another one is part of it, unless neither can change.
  const rootOf = (path: string): string => {
    const isWritten = binds.some((bind) => !bind.readOnly && contains(path, bind.source));
    const outer = binds.find((b) => b.source !== path && contains(b.source, path) && (isWritten || !b.readOnly));
    return outer === undefined ? path : rootOf(outer.source);
  };
  return services.flatMap((service) =>
    service.mounts.map((mount): Use => {
      const { importedFrom, adopted } = mount;
      if (adopted !== undefined) {
        const [volume, ofFiles] = [bindVolume(project.name, adopted.storedAs), digests.get(adopted.root)];
        const present = deployedSeed(project.deployed ?? [], volume);
        const kept = isAdoptedSeed(present) ? present : undefined;
        const seed = ofFiles === undefined ? kept : seedName(project.name, adopted.storedAs, ofFiles, ADOPTED_SUFFIX);
        const store = { volume, adoptedFrom: adopted.root, ...(seed && { seed }) };
        return { service, mount, store, subPath: posix.join(SEED_CONTENT, posix.relative(adopted.root, mount.source)) };
      }
      if (importedFrom !== undefined) {
        const store = {
          volume: bindVolume(project.name, importedFrom),
          seed: importSeed(project.name, importedFrom),
          importedFrom,
        };
        return { service, mount, store, subPath: posix.join(SEED_CONTENT, posix.relative(importedFrom, mount.source)) };
      }
      if (mount.type === 'volume' && mount.source === '') {
        const store = { volume: anonymousVolume(project.name, service.name, mount.target) };
        return { service, mount, store, subPath: mount.subPath };
      }
      if (mount.type === 'volume') {
        const { source, dockerName = `${project.name}_${source}`, isExternal } = mount;
        const store = {
          volume: namedVolume(project.name, source, dockerName, project.knownVolumes),
          dockerName,
          ...(isExternal && { isExternal }),
        };
        return { service, mount, store, subPath: mount.subPath };
      }
      const path = rootOf(mount.source);
      const isAbsolute = binds.some((bind) => bind.source === path && bind.isAbsolute);
      const relative = isAbsolute ? path : posix.relative(project.directory, path);
      const volume = bindVolume(project.name, relative);
      const isLive = binds.some((bind) => bind.source === path && bind.isLive);
      const isMounted = digests.get(path) === MOUNTED;
      const present = isMounted ? deployedSeed(project.deployed ?? [], volume) : undefined;
      const suffix = isLive ? LIVE_SUFFIX : '';
      const seed = present?.endsWith(suffix)
        ? present
        : seedName(project.name, relative, digests.get(path) ?? '', suffix);
      const store = {
        volume,
        path,
        seed: project.seeds?.get(volume) ?? seed,
        ...(isLive && { isLive }),
        ...(isMounted && { isMounted }),
      };
      return { service, mount, store, subPath: posix.join(SEED_CONTENT, posix.relative(path, mount.source)) };
    }),
  );
}

function candidateOf(
  project: MountProject,
  service: ServiceMounts,
  services: readonly ServiceMounts[],
  dataUses: readonly Use[],
  written: ReadonlySet<string>,
): Candidate {
  const { taskName, replicas, group, runsWith = [], isJoined = false } = service;
  const own = dataUses.filter((use) => use.service === service);
  const prefix = `${project.name}-${group}`;
  const ownerName = prefix.length <= 57 ? prefix : `${prefix.slice(0, 48)}-${digest(prefix, 8)}`;
  return {
    taskName,
    replicas,
    shares: own
      .filter(({ mount, store }) => mount.source !== '' && written.has(store.volume))
      .map(({ store }) => store.volume),
    namedOwner: group === undefined ? undefined : `${ownerName}${NAMED_OWNER_SUFFIX}`,
    runsWith: services.filter(({ name }) => runsWith.includes(name)).map((other) => other.taskName),
    stays: (own.length > 0 || isJoined) && hookOf(service.backup) === undefined,
  };
}

/** Data is kept by the owner's name, so a deployed owner keeps it whoever joins or leaves. */
function ownerNameOf({ namedOwner, formerOwners }: Group, first: string, deployed: readonly DeployedTask[]): string {
  const usual = validName(`${first}.volumes`);
  const kept = formerOwners.find(({ name }) => name === usual) ?? formerOwners[0];
  const isTaken = deployed.some(({ name, volumes }) => name === usual && volumes.length > 0);
  return namedOwner ?? kept?.name ?? (isTaken ? validName(`${first}.${digest(usual, 4)}.volumes`) : usual);
}

function ownerOf(
  group: Group,
  members: readonly ServiceMounts[],
  uses: readonly Use[],
  deployed: readonly DeployedTask[],
  others: readonly DeployedTask[],
): TaskDocument {
  const seeds = new Map<string, string | undefined>();
  const isMounted = (volume: string): boolean =>
    uses.some(({ store }) => store.volume === volume) ||
    others.some(({ volumes }) => volumes.some(({ name }) => name === volume));
  // Dropping a volume that only a tool mounted would restart the whole group.
  for (const { name, seed } of group.formerOwners.flatMap(({ volumes }) => volumes))
    if (seed === undefined && !isMounted(name)) seeds.set(name, undefined);
  for (const { name } of group.others.flatMap(({ volumes }) => volumes)) seeds.set(name, deployedSeed(deployed, name));
  for (const { service, store } of uses) if (members.includes(service)) seeds.set(store.volume, store.seed);
  const present = [...group.others, ...deployed.filter(({ name }) => group.members.includes(name))];
  if (
    members.some((member) => member.group !== undefined || member.runsWith?.length) ||
    present.some(({ backsUpImageVolumes }) => backsUpImageVolumes)
  )
    seeds.set(MEMBER_VOLUMES, undefined);
  const policies = members.map(({ backup }) => backup);
  const backup = policies.every(isOff) ? 'off' : policies.find((policy) => policy !== undefined && !isOff(policy));
  if (seeds.size > LIMITS.volumesPerTask)
    throw new TaskOrgError(
      'invalid_input',
      `the group of ${members.map(({ name }) => name).join(', ')} has ${seeds.size} volumes and writable folders; the limit is ${LIMITS.volumesPerTask}`,
      {
        hint: 'services that share a writable mount form one group; mark configuration :ro, or bind a folder that contains the others',
      },
    );
  // Each name would otherwise be in the document twice, which may then be too large.
  const isLarge = [...seeds.keys()].join().length > LIMITS.taskSpecBytes / 8;
  return {
    name: ownerNameOf(group, members[0]?.taskName ?? '', deployed),
    runtime: 'process',
    command: OWNER_COMMAND,
    volumes: [...seeds]
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([volume, seed], i) => ({ name: volume, path: `/${isLarge ? i : volume}`, ...(seed && { seed }) })),
    ...(backup === undefined ? {} : { backup: groupPolicy(backup, members) }),
  };
}

const hookOf = (policy: ServiceMounts['backup']): string | undefined =>
  typeof policy === 'object' ? ['before', 'after', 'what'].find((field) => field in policy) : undefined;

/** Hooks would run in the owner, which is a process of the machine and not the service's container. */
function groupPolicy<T extends TaskDocument['backup']>(backup: T, members: readonly ServiceMounts[]): T {
  for (const { name, backup: policy, group, runsWith, isJoined } of members) {
    const key = hookOf(policy);
    const cause = group !== undefined || runsWith?.length || isJoined ? 'is in a group' : 'shares a writable mount';
    if (key)
      throw new TaskOrgError('invalid_input', `service ${name} ${cause}, so it cannot have backup.${key}`, {
        hint: 'remove it; the volumes of the whole group are backed up in one pause',
      });
  }
  return backup;
}

/** The volumes of every task that has a backup, as `arrangeVolumes` takes them. */
export const storedVolumes = (holdings: MountPlan['holdings']): { task: string; volume: string; backedUp: boolean }[] =>
  holdings
    .filter(({ task }) => holdings.some((other) => other.task === task && other.backedUp))
    .map(({ task, volume, backedUp }) => ({ task, volume, backedUp }));
