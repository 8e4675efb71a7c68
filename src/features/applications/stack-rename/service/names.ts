import { renamedTask } from '#core/state/renamed-stacks.ts';
import { isImageVolumePart } from '#model/image-volumes.ts';
import { isAddedOwner } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { StoredProject } from '#features/applications/compose/schemas.ts';
import {
  anonymousVolume,
  baseSeed,
  bindVolume,
  isBindVolume,
  seedPrefix,
  validName,
} from '#features/data/project-volumes/document.ts';

// The names that a project's things get under its new name. They are those that `up` would choose, so that it finds them. Pure.

export interface NameSources {
  readonly from: string;
  readonly to: string;
  /** The present ones and those of its history. */
  readonly specs: readonly TaskSpec[];
  /** Its tasks, also removed ones. A task of the stack `shop-eu` begins like one of `shop`. */
  readonly tasks: readonly string[];
  readonly projects: readonly StoredProject[];
  /** Of binds that neither of those has. */
  readonly paths: readonly string[];
  /** The names of the volumes, networks, secrets and configs that its files have under the new name. */
  readonly declared: readonly string[];
}

const mapRecord = <T, U>(record: Readonly<Record<string, T>>, each: (key: string, value: T) => [string, U]) =>
  Object.fromEntries(Object.entries(record).map(([key, value]) => each(key, value)));

export class NewNames {
  readonly from: string;
  readonly to: string;
  readonly #tasks: readonly string[];
  readonly #declared: readonly string[];
  /** The volumes and seeds whose names have a hash of the project's name. */
  readonly #hashed = new Map<string, string>();

  constructor({ from, to, specs, tasks, projects, paths, declared }: NameSources) {
    this.from = from;
    this.to = to;
    this.#tasks = [...tasks, ...specs.map(({ name }) => name)];
    this.#declared = declared;
    const imported = specs.flatMap(({ volumes }) => volumes.flatMap(({ importedFrom }) => importedFrom ?? []));
    for (const path of [...paths, ...imported, ...projects.flatMap(({ binds }) => Object.values(binds))]) {
      this.#hashed.set(bindVolume(from, path), bindVolume(to, path));
      this.#hashed.set(baseSeed(from, bindVolume(from, path)), baseSeed(to, bindVolume(to, path)));
    }
    const mounts = [
      ...specs.flatMap(({ service = '', volumes }) => volumes.map(({ path }) => ({ service, path }))),
      ...projects
        .flatMap(({ deployed }) => deployed?.services ?? [])
        .flatMap(({ service, mounts: own }) => own.map(({ target }) => ({ service, path: target }))),
    ];
    for (const { service, path } of mounts)
      this.#hashed.set(anonymousVolume(from, service, path), anonymousVolume(to, service, path));
  }

  readonly task = (name: string): string => renamedTask(this.from, this.to, name);

  readonly #ownTask = (name: string): string => (this.#tasks.includes(name) ? this.task(name) : name);

  /** Of a volume as Docker calls it, a network, a secret or a config. One that the files give with `name:` stays. */
  readonly resource = (name: string): string =>
    name.startsWith(`${this.from}_`) && !this.#declared.includes(name) ? this.to + name.slice(this.from.length) : name;

  /** Of a volume as it is stored. */
  readonly volume = (name: string): string => {
    if (isImageVolumePart(`volume/${name}`)) return name;
    const isOfProject = name.startsWith(`${this.from}_`) || isBindVolume(this.from, name);
    return this.#hashed.get(name) ?? (isOfProject ? validName(this.to + name.slice(this.from.length)) : name);
  };

  readonly seed = (name: string): string => {
    const prefix = seedPrefix(this.from);
    return this.#hashed.get(name) ?? (name.startsWith(prefix) ? seedPrefix(this.to) + name.slice(prefix.length) : name);
  };

  /** The environment stays encrypted for the former name, and the secrets keep their names. */
  spec(spec: TaskSpec): TaskSpec {
    const { group, runsWith, dependsOn, namespaces, links, networks } = spec;
    const isOwner = isAddedOwner(spec);
    const volumes = spec.volumes.map((mount) => {
      if (mount.from !== undefined) return mount;
      const name = this.volume(mount.name);
      const path = isOwner && mount.path === `/${mount.name}` ? `/${name}` : mount.path;
      return { ...mount, name, path, ...(mount.seed !== undefined && { seed: this.seed(mount.seed) }) };
    });
    return {
      ...spec,
      name: this.task(spec.name),
      stack: this.to,
      volumes: isOwner ? volumes.sort((a, b) => (a.name < b.name ? -1 : 1)) : volumes,
      ...(group !== undefined && { group: this.task(group) }),
      ...(runsWith !== undefined && { runsWith: this.#ownTask(runsWith) }),
      ...(dependsOn && { dependsOn: dependsOn.map((one) => ({ ...one, task: this.#ownTask(one.task) })) }),
      ...(namespaces && { namespaces: mapRecord(namespaces, (kind, task) => [kind, this.#ownTask(task)]) }),
      ...(links && { links: links.map((link) => link.replace(/^[^:]*/, this.#ownTask)) }),
      ...(networks && { networks: networks.map((one) => ({ ...one, name: this.resource(one.name) })) }),
    };
  }

  project(project: StoredProject): StoredProject {
    const { deployed } = project;
    const binds = mapRecord(project.binds, (volume, path) => [this.volume(volume), path]);
    if (deployed === undefined) return { ...project, binds };
    const volumes =
      deployed.volumes &&
      mapRecord(deployed.volumes, (volume, one) => [
        this.volume(volume),
        one.isExternal ? one : { ...one, name: this.resource(one.name) },
      ]);
    const services = deployed.services?.map((one) => ({
      ...one,
      task: this.task(one.task),
      holder: this.task(one.holder),
      mounts: one.mounts.map((mount) => ({ ...mount, volume: this.volume(mount.volume) })),
    }));
    const seeds = mapRecord(deployed.seeds, (volume, seed) => [this.volume(volume), this.seed(seed)]);
    return {
      ...project,
      binds,
      deployed: { ...deployed, seeds, ...(volumes && { volumes }), ...(services && { services }) },
    };
  }
}
