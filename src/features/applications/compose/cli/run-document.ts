import { homedir } from 'node:os';
import { posix, resolve } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { shellWords } from '#model/shell-words.ts';
import { resolveEnvironment } from '#terminal/environment.ts';
import type { Mount, Service } from '../loader/file-schema.ts';
import { ValueError } from '../loader/interpolate.ts';
import type { Project } from '../loader/load-project.ts';
import { expandMount, expandPorts, splitAssignment } from '../loader/short-forms.ts';
import type { Fields } from '../translate/service.ts';
import type { UpFlags } from './up-flags.ts';

// From a service and the options of `compose run` to the task document of a one-off task.

export interface RunFlags extends Pick<UpFlags, 'build' | 'pull' | 'quietPull' | 'removeOrphans' | 'yes'> {
  readonly rm?: boolean;
  readonly detach?: boolean;
  readonly interactive: boolean;
  readonly tty: boolean;
  readonly env: readonly string[];
  readonly envFromFile: readonly string[];
  readonly user?: string;
  readonly workdir?: string;
  readonly label: readonly string[];
  readonly volume: readonly string[];
  readonly publish: readonly string[];
  readonly servicePorts?: boolean;
  readonly capAdd: readonly string[];
  readonly capDrop: readonly string[];
  readonly entrypoint?: string;
  readonly name?: string;
  readonly deps: boolean;
  readonly useAliases?: boolean;
}

function read<T>(option: string, text: string, parse: (text: string) => T): T {
  try {
    return parse(text);
  } catch (error) {
    throw error instanceof ValueError
      ? new TaskOrgError('invalid_input', `${option} ${text}: ${error.message}`)
      : error;
  }
}

function readMount(project: Project, text: string): Mount {
  const mount = read('--volume', text, expandMount) as unknown as Mount;
  const { type, source, target } = mount;
  const invalid = (why: string, options = {}) => new TaskOrgError('invalid_input', `--volume ${text}: ${why}`, options);
  if (!target.startsWith('/')) throw invalid('expected an absolute target');
  const placed = { ...mount, target: posix.resolve(target) };
  if (source === undefined) return placed;
  if (type === 'volume') {
    const mounted = [...project.allServices.values()].flatMap(({ volumes = [] }) => volumes);
    const key = [source, source.replace(`${project.name}_`, '')].find((one) =>
      mounted.some((other) => other.type === 'volume' && other.source === one),
    );
    if (key !== undefined) return { ...placed, source: key };
    throw invalid(`no service of the project mounts a volume ${source}`, {
      hint: "name one of the project's volumes, or an absolute path",
    });
  }
  if (!source.startsWith('.')) return { ...placed, source: source.replace(/^~/, homedir()) };
  if (!mount.read_only)
    throw invalid('what the command writes would not reach this directory', {
      hint: 'add :ro to send a copy, redirect its standard output, or give an absolute path of the machine that runs it',
    });
  (project.relativePaths as Set<string>).add(resolve(source));
  return { ...placed, source: resolve(source) };
}

/** Applies the options that are keys of a service, before the project is translated. */
export function overrideService(project: Project, service: Service, words: readonly string[], flags: RunFlags): void {
  if (flags.entrypoint !== undefined) {
    const split = shellWords(flags.entrypoint);
    if (!split.ok) throw new TaskOrgError('invalid_input', `--entrypoint: ${split.error}`);
    service.entrypoint = split.words;
  }
  if (words.length > 0 || flags.entrypoint !== undefined) service.command = [...words];
  if (flags.user !== undefined) service.user = flags.user;
  if (flags.workdir !== undefined) service.working_dir = flags.workdir;
  const env = resolveEnvironment({ env: flags.env, envFile: flags.envFromFile });
  service.environment = { ...service.environment, ...env };
  const labels = flags.label.map(splitAssignment).map(([name, value]) => [name, value ?? '']);
  service.labels = { ...service.labels, ...Object.fromEntries(labels) };
  service.cap_add = [...(service.cap_add ?? []).filter((one) => !flags.capDrop.includes(one)), ...flags.capAdd];
  service.cap_drop = [...(service.cap_drop ?? []).filter((one) => !flags.capAdd.includes(one)), ...flags.capDrop];
  if (!flags.servicePorts)
    service.ports = flags.publish
      .flatMap((text) => read('--publish', text, expandPorts))
      .map((port) => ({ mode: 'ingress', ...port, target: Number(port.target) })) as NonNullable<Service['ports']>;
  if (flags.volume.length > 0)
    service.volumes = [...(service.volumes ?? []), ...flags.volume.map((text) => readMount(project, text))];
}

interface OneOffOptions extends Pick<RunFlags, 'rm' | 'deps' | 'useAliases' | 'tty' | 'interactive'> {
  readonly name: string;
}

/** `document`: of the service itself. */
export function oneOffDocument(document: Fields, service: Service, options: OneOffOptions): Fields {
  const { mode: _mode, update: _update, address: _address, replication: _replication, dependsOn, ...rest } = document;
  const networks = document.networks as readonly (string | Fields)[] | undefined;
  // Addresses stay with the service.
  const attachment = ({ address: _fixed, lan: _lan, aliases, ...one }: Fields) => {
    if (options.useAliases) return { ...one, aliases };
    return Object.keys(one).length > 1 ? one : one.name;
  };
  const volumes = (document.volumes ?? []) as readonly { readonly path: string }[];
  const mounts = service.volumes ?? [];
  // Docker gives each run new anonymous volumes. The container's own files do the same, unless they are hidden or read-only.
  const isTemporary = (path: string): boolean =>
    !service.read_only &&
    mounts.some(({ type, source, target }) => type === 'volume' && !source && target === path) &&
    !mounts.some(({ target }) => path.startsWith(`${target}/`));
  return {
    ...rest,
    name: options.name,
    ...(options.deps && { dependsOn }),
    networks: networks?.map((one) => (typeof one === 'string' ? one : attachment(one))),
    volumes: volumes.filter(({ path }) => !isTemporary(path)),
    macAddress: undefined,
    containerName: undefined,
    replicas: 1,
    restart: 'no',
    backup: 'off',
    onPartition: 'stop',
    // A failed check would end the command.
    healthCheck: { disable: true },
    autoRemove: options.rm === true,
    tty: options.tty,
    stdinOpen: options.interactive,
  };
}
