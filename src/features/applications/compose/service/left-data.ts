import { imageVolumeAt } from '#model/data-paths.ts';
import { isDataPath } from '#model/host-paths.ts';
import { repositoryOf } from '#model/image-reference.ts';
import { quoteWord } from '#model/shell-words.ts';
import { isReproducible } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { KnownVolumes } from '#features/data/project-volumes/document.ts';
import type { ServiceData } from '../files-schemas.ts';

// Finds the data that a deployment would leave unused while a service starts without it. The owner decides about each finding.

/** Where the services among these tasks keep data. */
export const serviceDataOf = (specs: readonly TaskSpec[]): ServiceData[] =>
  specs.flatMap(({ name, service, group, image, volumes, binds = [] }) => {
    if (service === undefined) return [];
    // A shared folder is not the stack's own data, and counts as the host path that it replaces.
    const stored = volumes.flatMap((one) => {
      const volume = one.from === undefined ? one.name : one.importedFrom;
      return volume === undefined || isReproducible(one) ? [] : { target: one.path, volume };
    });
    const onHost = binds
      .filter(({ source, readOnly }) => !readOnly && isDataPath(source))
      .map(({ source, target }) => ({ target, volume: source }));
    const holder = group ?? name;
    const isUnprotected = specs.some((one) => one.name === holder && !one.backup && !one.replication);
    const data = { service, task: name, holder, image: repositoryOf(image), mounts: [...stored, ...onHost] };
    return isUnprotected ? { ...data, isUnprotected } : data;
  });

export const isHostPath = (volume: string): boolean => volume.startsWith('/');

export interface DataChange {
  /** The services before the deployment, also those that are down. */
  readonly before: readonly ServiceData[];
  /** The services that are deployed now. */
  readonly after: readonly ServiceData[];
  /** The names of the project's services, also those that are not deployed now. */
  readonly services: readonly string[];
  /** The volumes and host paths that have data. */
  readonly withData: ReadonlySet<string>;
  /** By task: the names of its image's volumes that have data. */
  readonly imageVolumes: ReadonlyMap<string, readonly string[]>;
  /** The volumes that start with a project's files, or with those of an imported host path. */
  readonly seeded: ReadonlySet<string>;
  /** The tasks in which nothing changes but their mounts, so that their programs cannot know of a new path. */
  readonly onlyRemounted: readonly string[];
  readonly volumes: KnownVolumes;
  /** By volume: the paths of relative binds. */
  readonly binds: Readonly<Record<string, string>>;
}

interface Place {
  readonly owner: ServiceData;
  readonly target: string;
  readonly volume: string;
}

const placesOf = (services: readonly ServiceData[]): Place[] =>
  services.flatMap((owner) => owner.mounts.map((mount) => ({ owner, ...mount })));
const label = ({ owner, target }: Place): string => `${owner.service}:${target}`;
const isSamePlace = (a: Place, b: Place): boolean => label(a) === label(b);

const writtenPlacesOf = (specs: readonly TaskSpec[]): Place[] =>
  placesOf(
    serviceDataOf(specs.map((spec) => ({ ...spec, volumes: spec.volumes.filter(({ readOnly }) => !readOnly) }))),
  );

/**
 * Undefined unless a new service writes to the data of an orphan at the same path, as after a rename. The two must never run at once,
 * because two database servers destroy one directory.
 */
export function describeRename(orphans: readonly TaskSpec[], created: readonly TaskSpec[]): string | undefined {
  const places = writtenPlacesOf(created);
  for (const { owner, target, volume } of writtenPlacesOf(orphans)) {
    const next = places.find((one) => one.volume === volume && one.target === target);
    if (next !== undefined)
      return `${owner.service} is no longer in the project, but still writes to the data that the new service ${next.owner.service} mounts at ${target}; if it was renamed, add --remove-orphans, and otherwise first run task-org stop ${owner.task}`;
  }
  return undefined;
}

/** `volume cp` reads the newest backup, which has every write only once the task has stopped. */
const copyOut = (task: string, path: string): string =>
  `task-org stop ${task} && sudo task-org volume cp -a ${quoteWord(`${task}:${path}/.`)} DIR`;

const copyAdvice = (from: string, path: string, to: string, target: string): string =>
  `to keep using it, run ${copyOut(from, path)} && task-org up --no-start --yes && ` +
  `sudo task-org volume cp -a DIR/. ${quoteWord(`${to}:${target}`)} && task-org up -d`;

/** Names the data that `old` had, and says how to go on using it. */
function describeData({ volumes, binds }: DataChange, old: Place, next: Place): string {
  const { volume, owner, target } = old;
  const name = volumes[volume]?.name;
  if (isHostPath(volume)) return `the files in ${volume}; to keep using them, keep that path, or move them first`;
  if (name !== undefined && volumes[next.volume] !== undefined)
    return `the data of the volume ${name}; to keep using it, set name: ${name} on the new volume in the Compose file`;
  const bind = binds[volume];
  if (bind !== undefined)
    return `what the application wrote to the bind ${bind}, which is in the cluster and not in that folder; to keep using it, keep that path, or first copy it into the project with ${copyOut(owner.task, target)}`;
  return `the data of ${name === undefined ? label(old) : `the volume ${name}`}; ${copyAdvice(owner.task, target, next.owner.task, next.target)}`;
}

/** A mount gets another volume than it had, or a new volume appears while another one is given up. */
function replacedVolumes(change: DataChange): string[] {
  const { before, after, services, withData, seeded } = change;
  const former = placesOf(before).filter(({ volume }) => withData.has(volume));
  const places = placesOf(after);
  const untouched = before.filter(
    ({ service }) => services.includes(service) && !after.some((one) => one.service === service),
  );
  const mounted = new Set([...places, ...placesOf(untouched)].map(({ volume }) => volume));
  const isNew = ({ volume }: Place): boolean =>
    !withData.has(volume) && !placesOf(before).some((one) => one.volume === volume);
  // The files of a host path reach a volume by an import, and another path by hand.
  const mayHaveFollowed = (old: Place, next: Place): boolean =>
    isHostPath(old.volume) && (seeded.has(next.volume) || withData.has(next.volume));
  const givenUp = former.filter(
    (old) => !mounted.has(old.volume) && !isHostPath(old.volume) && !places.some((next) => isSamePlace(old, next)),
  );
  return places.flatMap((next) => {
    const old = former.find((one) => isSamePlace(one, next));
    if (old?.volume === next.volume || (old && mayHaveFollowed(old, next))) return [];
    if (old && (isNew(next) || !mounted.has(old.volume)))
      return `${label(next)} would start without ${describeData(change, old, next)}`;
    const candidate = givenUp.find(({ target }) => target === next.target) ?? givenUp[0];
    if (candidate === undefined || !isNew(next) || isHostPath(next.volume)) return [];
    return `${label(next)} is new, and nothing would mount ${describeData(change, candidate, next)}`;
  });
}

/** The image's own volumes belong to one service and one path. */
function leftImageVolumes({ before, after, services, imageVolumes }: DataChange): string[] {
  const hidden = placesOf(after).flatMap((next) => {
    const { task } = next.owner;
    const wasOfImage =
      imageVolumes.get(task)?.includes(imageVolumeAt(next.target).name) &&
      !placesOf(before).some((old) => isSamePlace(old, next));
    return wasOfImage
      ? `${label(next)} would start without the data of its image's volume; ${copyAdvice(task, next.target, task, next.target)}`
      : [];
  });
  const added = after.filter(({ service }) => !before.some((old) => old.service === service));
  const renamed = before
    .filter(({ service, task }) => !services.includes(service) && imageVolumes.get(task)?.length)
    .flatMap((old) => {
      const isSuccessor = ({ image, task }: ServiceData): boolean =>
        image === old.image || (image === repositoryOf(task) && old.image === repositoryOf(old.task));
      const next = added.find(isSuccessor);
      return next === undefined
        ? []
        : `${next.service} would start without the data that ${old.service} has in its image's volumes; keep the name ${old.service}, or first mount named volumes there, which follow a rename`;
    });
  return [...hidden, ...renamed];
}

/** A volume follows its new path, but a program that is otherwise unchanged still looks at the old one. */
function emptiedPaths({ before, after, withData, onlyRemounted }: DataChange): string[] {
  return placesOf(before).flatMap((old) => {
    const own = placesOf(after).filter(({ owner }) => owner.task === old.owner.task);
    const next = own.find(({ volume }) => volume === old.volume);
    const isMoved =
      next !== undefined &&
      !own.some(({ target }) => target === old.target) &&
      !old.owner.mounts.some(({ target }) => target === next.target);
    return isMoved && withData.has(old.volume) && onlyRemounted.includes(old.owner.task)
      ? `${label(old)} would be empty, because its data moves to ${next.target} and nothing else in the service changes; to keep using it, keep that path`
      : [];
  });
}

export const findLeftData = (change: DataChange): string[] => [
  ...replacedVolumes(change),
  ...leftImageVolumes(change),
  ...emptiedPaths(change),
];
