import { type Static, Type } from 'typebox';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import type { TaskRecord } from '#model/records.ts';
import { isAddedOwner, isReproducible, ownMounts } from '#model/task-mounts.ts';

// Decides which services form a group, given what is deployed already. Pure.

export { isAddedOwner, OWNER_COMMAND } from '#model/task-mounts.ts';

export const DeployedTask = Type.Object({
  name: Type.String(),
  service: Type.Optional(Type.String({ description: 'absent for the owner of a group' })),
  group: Type.Optional(Type.String()),
  volumes: Type.Array(
    Type.Object({ name: Type.String(), readOnly: Type.Boolean(), seed: Type.Optional(Type.String()) }),
    { description: 'without read-only copies of project files' },
  ),
  backsUpImageVolumes: Type.Boolean(),
});
export type DeployedTask = Static<typeof DeployedTask>;

/** The services and owners among a stack's tasks. */
export const deployedTasks = (tasks: readonly TaskRecord[]): DeployedTask[] =>
  tasks
    .filter(({ spec }) => isAddedOwner(spec) || (spec.service !== undefined && spec.mode !== 'global'))
    .sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1))
    .map(({ spec: { name, service, group, volumes, backup }, imageVolumes }) => ({
      name,
      ...(service !== undefined && { service }),
      ...(group !== undefined && { group }),
      volumes: ownMounts({ volumes })
        .filter((volume) => !isReproducible(volume))
        .map(({ name, readOnly, seed }) => ({ name, readOnly, ...(seed && { seed }) })),
      backsUpImageVolumes:
        backup !== undefined && (imageVolumes !== undefined || volumes.some(({ name }) => name === MEMBER_VOLUMES)),
    }));

export interface Candidate {
  readonly taskName: string;
  readonly replicas: number;
  /** The named volumes and binds that it mounts and that anyone writes to. */
  readonly shares: readonly string[];
  /** The name of the owner that its `x-task-org.group` stands for. */
  readonly namedOwner: string | undefined;
  /** Task names of the services whose machine it must share. */
  readonly runsWith: readonly string[];
  /** Whether it remains in the group that it is deployed in, although the project no longer requires that. */
  readonly stays: boolean;
}

export interface Group {
  /** Task names of candidates. */
  readonly members: readonly string[];
  /** Deployed services outside the plan, such as tools in other profiles, that belong to it. */
  readonly others: readonly DeployedTask[];
  /** The deployed owners that it continues or replaces. */
  readonly formerOwners: readonly DeployedTask[];
  readonly namedOwner: string | undefined;
}

/** Owners of named groups follow the file. All others keep their members, so that a tool can come and go without moving data. */
export const NAMED_OWNER_SUFFIX = '.group';

class Components {
  readonly #parent = new Map<string, string>();
  rootOf(key: string): string {
    let root = key;
    for (let next = this.#parent.get(root); next !== undefined; next = this.#parent.get(root)) root = next;
    return root;
  }
  join(a: string, b: string): void {
    const [x, y] = [this.rootOf(a), this.rootOf(b)];
    if (x !== y) this.#parent.set(x, y);
  }
}

const volumeKey = (name: string): string => `volume/${name}`;

/** Connected components of tasks, joined by what they share. The replicas of one service share too. */
export function groupsOf(
  candidates: readonly Candidate[],
  deployed: readonly DeployedTask[],
  written: ReadonlySet<string>,
): Group[] {
  const components = new Components();
  const owners = deployed.filter(({ service }) => service === undefined);
  const lasting = owners.filter(({ name }) => !name.endsWith(NAMED_OWNER_SUFFIX));
  const others = deployed.filter((one) => !owners.includes(one) && !candidates.some((c) => c.taskName === one.name));
  const ownerOf = (task: string): DeployedTask | undefined =>
    lasting.find(({ name }) => name === deployed.find((one) => one.name === task)?.group);
  for (const { taskName, shares, namedOwner, runsWith } of candidates)
    for (const key of [...shares.map(volumeKey), ...runsWith, namedOwner ?? taskName]) components.join(taskName, key);
  const names = candidates.flatMap(({ namedOwner }) => namedOwner ?? []);
  for (const { name, group = '', volumes } of others) {
    for (const volume of volumes) if (written.has(volume.name)) components.join(name, volumeKey(volume.name));
    if (names.includes(group)) components.join(name, group);
  }
  // A named group has only what the file requires, or the next deployment would release the rest again.
  const named = new Set(names.map((name) => components.rootOf(name)));
  const keep = (key: string, owner: DeployedTask | undefined): void => {
    if (owner !== undefined && !named.has(components.rootOf(key))) components.join(key, owner.name);
  };
  for (const { taskName, stays } of candidates) if (stays) keep(taskName, ownerOf(taskName));
  for (const { name } of others) keep(name, ownerOf(name));
  const released = new Set(candidates.filter(({ stays }) => !stays).flatMap(({ shares }) => shares));
  for (const owner of lasting)
    for (const { name } of owner.volumes)
      if (written.has(name) && !(released.has(name) && isAlone(candidates, name))) keep(volumeKey(name), owner);
  const groups = [...Map.groupBy(candidates, ({ taskName }) => components.rootOf(taskName))].map(([root, members]) => {
    const within = ({ name }: DeployedTask): boolean => components.rootOf(name) === root;
    const group = {
      members: members.map(({ taskName }) => taskName),
      others: others.filter(within),
      formerOwners: owners.filter(within),
      namedOwner: members.flatMap(({ namedOwner }) => namedOwner ?? []).sort()[0],
    };
    const size = members.length + group.others.length + group.formerOwners.length;
    const isShared = members.some(({ replicas, shares }) => replicas > 1 && shares.length > 0);
    return size > 1 || isShared || group.namedOwner !== undefined ? [group] : [];
  });
  return groups.flat();
}

const isAlone = (candidates: readonly Candidate[], volume: string): boolean =>
  candidates.filter(({ shares }) => shares.includes(volume)).length === 1;
