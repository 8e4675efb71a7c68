import { hash } from 'node:crypto';
import { basename, dirname, isAbsolute, join, relative, resolve } from 'node:path';
import { decodeTextFile } from '#adapters/host/text-file.ts';
import { ApiClient } from '#client/api-client.ts';
import { COMPOSE_FILE_NAMES } from '#model/compose-file-names.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { decodeText } from '#model/plain-text.ts';
import { SCHEDULED_HEADER } from '#model/wire.ts';
import { type LoadOptions, loadProjectTools, type Project } from '#features/applications/compose/client.ts';
import type { ProjectView } from '#features/applications/compose/schemas.ts';
import { deployedTasksOf } from '#features/data/project-volumes/client.ts';
import { planMounts } from '#features/data/project-volumes/document.ts';
import { CLONES_DIRECTORY } from '../model.ts';
import { hasContent } from './binds.ts';
import type { Checkout } from './checkout.ts';
import { namesIn, withClusterVariables } from './env-files.ts';
import type { KnownStack, Source } from './protocol.ts';
import { DEFAULTS_FILE, SharedVariables } from './shared-variables.ts';

const tools = await loadProjectTools();

/** A path that the stack's services mount, or the outermost of several that are stored together. */
export interface Bind {
  /** As the stored project has it: relative to the stack's folder, unless the files give an absolute path. */
  readonly name: string;
  /** Its place in the checkout, and the real path of what git has for it. */
  readonly path: string | undefined;
  readonly real: string | undefined;
  /** Absent for a path that stays on its machine. */
  readonly volume?: string;
  readonly isAdopted?: boolean;
  readonly isWritten?: boolean;
  /** Why it cannot get git's files. */
  readonly obstacle?: string | undefined;
}

export const clientOf = ({ socket }: Source): ApiClient =>
  new ApiClient({ host: `unix:${socket}`, headers: { [SCHEDULED_HEADER]: '1' } });

export const shortHash = (value: unknown): string => hash('sha256', JSON.stringify(value)).slice(0, 32);

/** A stack's files: those in its folder of a commit, and those that only the cluster has. */
export class GitProject {
  readonly directory: string;
  /** Its Compose file, if the stack's path is that file and not a folder. */
  readonly file: string | undefined;
  /** Where the folder was before git deployed it. The project may name its own files by their absolute paths there. */
  readonly formerDirectory: string | undefined;
  readonly known: KnownStack;
  readonly view: ProjectView | undefined;
  /** The files that git has supplied, relative to the stack's folder. */
  readonly supplied = new Set<string>();
  readonly #checkout: Checkout;
  readonly #shared: SharedVariables;
  /** Maps the name of each file and bind that was looked up in git to its real path there. */
  readonly #inputs = new Map<string, string>();

  constructor(checkout: Checkout, known: KnownStack, view?: ProjectView) {
    const path = resolve(checkout.root, known.path);
    this.file = checkout.entries.find((one) => one.path === path)?.path;
    this.directory = this.file === undefined ? path : dirname(path);
    this.#shared = new SharedVariables(checkout.source.environment ?? {}, checkout.root, this.directory);
    const last = view?.project.directory;
    this.formerDirectory = known.formerDirectory ?? (last?.includes(`/${CLONES_DIRECTORY}/`) ? undefined : last);
    this.view = view;
    this.#checkout = checkout;
    this.known = known;
  }

  static async open(client: ApiClient, checkout: Checkout, known: KnownStack): Promise<GitProject> {
    return new GitProject(checkout, known, await tools.fetchProject(client, known.stack).catch(ignoreNotFound));
  }

  nameOf(path: string): string {
    return relative(this.directory, path);
  }

  /** Makes a path an input of the stack. Returns its real path, or undefined if git has nothing there. */
  use(path: string): string | undefined {
    const real = this.#checkout.locate(path);
    if (real !== undefined) this.#inputs.set(this.nameOf(path), real);
    return real;
  }

  /** The place in the checkout of a path that the project names. Undefined for a path of the machine outside the former clone. */
  #inCheckout(path: string): string | undefined {
    const { root } = this.#checkout;
    const former = this.formerDirectory;
    if (isWithin(path, root)) return path;
    if (former === undefined) return undefined;
    // The folder may have been copied into the repository. Then nothing is known about its surroundings.
    const isKnown = isWithin(path, former) || former.endsWith(`/${this.#checkout.nameOf(this.directory)}`);
    const place = resolve(this.directory, relative(former, path));
    return isKnown && isWithin(place, root) ? place : undefined;
  }

  /** Covers the content and the executable bit of git's files at these paths, by default at all inputs so far, with the repository's variables. */
  digest(inputs: Iterable<readonly [name: string, real: string]> = this.#inputs): string {
    const lines = [...inputs].flatMap(([name, real]) =>
      this.#checkout.below(real).map(({ path, mode, id }) => `${mode} ${id} ${join(name, relative(real, path))}`),
    );
    const shared = inputs === this.#inputs ? [...this.#shared.inputs].map((one) => JSON.stringify(one)) : [];
    return shortHash([...new Set([...lines, ...shared])].sort());
  }

  #stored(path: string): { role?: 'compose' | 'env'; bytes: Buffer } | undefined {
    const { directory = '/', files = [], resources = {} } = this.view?.project ?? {};
    // The project may name a file by its absolute path on the machine that first deployed it.
    const names = [this.nameOf(path), ...(isWithin(path, this.#checkout.root) ? [] : [relative(directory, path)])];
    const file = files.find((one) => names.includes(one.path));
    if (file !== undefined) return { role: file.role, bytes: Buffer.from(file.text) };
    const data = Object.entries(resources).find(([name]) => names.includes(name))?.[1];
    return data === undefined ? undefined : { bytes: Buffer.from(data, 'base64') };
  }

  #fromGit(path: string): Buffer | undefined {
    const standIn = this.#checkout.standIn(path);
    const real = this.#checkout.locate(standIn ?? path);
    // A file counts as an input even if it cannot be decrypted, so that a corrected one is tried again.
    if (real !== undefined && this.#checkout.below(real)[0]?.path === real) this.use(standIn ?? path);
    return standIn === undefined ? this.#checkout.read(path) : this.#checkout.readStandIn(standIn);
  }

  readonly #readBytes = (given: string): Buffer | undefined => {
    const path = resolve(given);
    const [name, stored] = [this.nameOf(path), this.#stored(path)];
    const place = this.#inCheckout(path);
    // The repository's env file replaces the stack's copy of it.
    const shared = this.#shared.read(path, [place, this.formerDirectory && resolve(this.formerDirectory, name)]);
    if (shared !== undefined) {
      this.supplied.add(name);
      const inGit = place && this.#fromGit(place);
      return Buffer.from(inGit ? withClusterVariables(decodeTextFile(inGit, path), shared, false) : shared);
    }
    if (stored !== undefined && place === undefined) return stored.bytes;
    const [bytes, wasFromGit] = [this.#fromGit(place ?? path), this.known.fromGit.includes(name)];
    if (bytes === undefined) {
      // Variables and secrets always stay. A Compose file stays only if it is a local addition, such as an override.
      const isGone =
        stored?.role === 'compose' && (wasFromGit || COMPOSE_FILE_NAMES.some((one) => one === basename(path)));
      return isGone ? undefined : stored?.bytes;
    }
    this.supplied.add(name);
    if (stored?.role !== 'env') return bytes;
    return Buffer.from(withClusterVariables(decodeTextFile(bytes, path), stored.bytes.toString(), wasFromGit));
  };

  /** Call it inside `Checkout.decrypting`. Messages name files by their paths in the repository. */
  options(): LoadOptions {
    const options = this.#ownOptions();
    const isOther = this.file !== undefined && !options.files?.includes(this.file);
    return this.#shared.withDefaults(isOther ? { ...options, files: [this.file] } : options);
  }

  #ownOptions(): LoadOptions {
    const { directory } = this;
    const readFile = (path: string): string | undefined => {
      const bytes = this.#readBytes(path);
      return bytes && decodeTextFile(bytes, path);
    };
    const base = { cwd: this.#checkout.root, directory, readFile, readBytes: this.#readBytes, name: this.known.stack };
    if (this.view === undefined) return { ...base, environment: {} };
    const kept = this.view.project;
    const inFolder = (names: readonly string[]): string[] => names.map((name) => resolve(directory, name));
    const present = (paths: string[]): string[] => (paths.every((path) => readFile(path) !== undefined) ? paths : []);
    const envFiles = present(inFolder(kept.envFiles.filter((name) => name !== DEFAULTS_FILE)));
    const inGit = (envFiles.length > 0 ? envFiles : inFolder(['.env']))
      .filter((path) => isWithin(path, this.#checkout.root))
      .flatMap((path) => namesIn(decodeText(this.#fromGit(path) ?? Buffer.alloc(0))) ?? []);
    // Variables of the shell would win over the files.
    const environment = Object.fromEntries(Object.entries(kept.variables).filter(([name]) => !inGit.includes(name)));
    return {
      ...base,
      kept,
      environment,
      envFiles,
      files: present(inFolder(kept.composeFiles)),
      profiles: kept.profiles,
    };
  }

  /** Loads the project, and records its inputs. Throws invalid_input. */
  async load(client: ApiClient): Promise<{ project: Project; binds: Bind[] }> {
    const { stack } = this.known;
    const choices = (await tools.fetchAdoption(client, stack))?.choices;
    const deployed = await deployedTasksOf(client, stack);
    const project = await this.#checkout.decrypting(() => {
      const options = this.options();
      const loaded = tools.loadProject({ ...options, services: tools.servicesToUpdate(options, deployed) });
      tools.projectValues(loaded, this.#readBytes, 'error');
      return tools.withChoices(loaded, choices);
    });
    const { diagnostics, relativePaths } = project;
    for (const service of project.services.values())
      if (service.build)
        diagnostics.error(
          diagnostics.locate(service, 'build'),
          'images are not built from git; push the image to a registry, and name only that',
        );
    for (const [service, { binds }] of tools.sortMounts(project))
      for (const { source, target } of binds)
        if (relativePaths.has(source) || isWithin(source, this.#checkout.root))
          diagnostics.error(
            diagnostics.locate(project.services.get(service)?.volumes?.find((one) => one.target === target) ?? {}),
            'the clone is never mounted, so a path of the machine must be absolute',
          );
    diagnostics.throwErrors();
    return { project, binds: [...this.#volumeBinds(project), ...this.#machineBinds(project)] };
  }

  #volumeBinds(project: Project): Bind[] {
    const plan = planMounts(project, tools.serviceMounts(project));
    const names = tools.mountSettings(project, plan).binds;
    const mounts = [...plan.fields.values()].flatMap(({ volumes }) => volumes);
    return [...new Map(plan.holdings.map((one) => [one.volume, one]))].flatMap(([volume, holding]): Bind | [] => {
      const source = holding.path ?? holding.adoptedFrom;
      if (source === undefined) return [];
      const [path, isAdopted] = [this.#inCheckout(source), holding.adoptedFrom !== undefined];
      const real = path && this.use(this.#checkout.standIn(path) ?? path);
      const isSeeded = this.view?.seeds[volume] !== undefined;
      if (!isAdopted && !isSeeded && path !== source && real === undefined)
        throw new TaskOrgError('invalid_input', `the bind ${source} leads out of the repository`, {
          hint: 'move its files into it',
        });
      const isWritten = isAdopted ? mounts.some((one) => one.name === volume && !one.readOnly) : holding.isData;
      const obstacle =
        (holding.isLive && isSeeded && 'the cluster has the data of that live folder') ||
        (isAdopted && !isWritten && 'that adopted folder is a volume which no service writes to') ||
        undefined;
      const name = isAbsolute(names[volume] ?? '') ? source : this.nameOf(path ?? source) || '.';
      return { name, path, real, volume, isAdopted, isWritten, obstacle };
    });
  }

  /** The paths in the former clone that are bound as paths of the machine, if git has files there. */
  #machineBinds(project: Project): Bind[] {
    const sources = [...tools.sortMounts(project).values()].flatMap(({ binds }) => binds.map(({ source }) => source));
    const relatives = new Map([...project.hostPaths].map(([path, host]) => [host, path]));
    return [...new Set(sources)].flatMap((name) => {
      const path = relatives.get(name) ?? this.#inCheckout(name);
      if (!hasContent(this.#checkout, path)) return [];
      // A service that mounts whole projects, as an editor does, would be held by the commits of all of them.
      if (this.#checkout.below(path).some((one) => COMPOSE_FILE_NAMES.some((file) => file === basename(one.path))))
        return [];
      this.#inputs.set(this.nameOf(path), path);
      return { name, path, real: path, obstacle: 'that is a path of the machine' };
    });
  }
}
