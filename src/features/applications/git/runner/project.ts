import { hash } from 'node:crypto';
import { basename, join, relative, resolve } from 'node:path';
import { decodeTextFile } from '#adapters/host/text-file.ts';
import { ApiClient } from '#client/api-client.ts';
import { COMPOSE_FILE_NAMES } from '#model/compose-file-names.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { SCHEDULED_HEADER } from '#model/wire.ts';
import { type LoadOptions, loadProjectTools, type Project } from '#features/applications/compose/client.ts';
import type { ProjectView } from '#features/applications/compose/schemas.ts';
import { deployedTasksOf } from '#features/data/project-volumes/client.ts';
import { type MountPlan, planMounts } from '#features/data/project-volumes/document.ts';
import type { Checkout } from './checkout.ts';
import { namesIn, withClusterVariables } from './env-files.ts';
import type { KnownStack, Source } from './protocol.ts';

const tools = await loadProjectTools();

/** An encrypted file stands in for the plain one, which `.gitignore` usually excludes. */
const ENCRYPTED_SUFFIXES = ['.enc', '.sops'];

export const clientOf = ({ socket }: Source): ApiClient =>
  new ApiClient({ host: `unix:${socket}`, headers: { [SCHEDULED_HEADER]: '1' } });

export const shortHash = (value: unknown): string => hash('sha256', JSON.stringify(value)).slice(0, 32);

/** A stack's files: those in its folder of a commit, and those that only the cluster has. */
export class GitProject {
  readonly directory: string;
  readonly view: ProjectView | undefined;
  /** The files that git has supplied, relative to the stack's folder. */
  readonly supplied = new Set<string>();
  readonly #checkout: Checkout;
  readonly #known: KnownStack;
  /** Maps the name of each file and bind that was looked up in git to its real path there. */
  readonly #inputs = new Map<string, string>();

  constructor(checkout: Checkout, known: KnownStack, view?: ProjectView) {
    this.directory = resolve(checkout.root, known.path);
    this.view = view;
    this.#checkout = checkout;
    this.#known = known;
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

  /** Covers the content and the executable bit of git's files at these paths, by default at all inputs so far. */
  digest(inputs: Iterable<readonly [name: string, real: string]> = this.#inputs): string {
    const lines = [...inputs].flatMap(([name, real]) =>
      this.#checkout.below(real).map(({ path, mode, id }) => `${mode} ${id} ${join(name, relative(real, path))}`),
    );
    return shortHash([...new Set(lines)].sort());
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
    for (const suffix of ['', ...ENCRYPTED_SUFFIXES]) {
      const real = this.#checkout.locate(path + suffix);
      // A file counts as an input even if it cannot be decrypted, so that a corrected one is tried again.
      if (real !== undefined && this.#checkout.below(real)[0]?.path === real) this.use(path + suffix);
      const bytes = this.#checkout.read(path + suffix);
      if (bytes !== undefined) return bytes;
    }
    return undefined;
  }

  readonly #readBytes = (given: string): Buffer | undefined => {
    const path = resolve(given);
    const [name, stored] = [this.nameOf(path), this.#stored(path)];
    if (stored !== undefined && !isWithin(path, this.#checkout.root)) return stored.bytes;
    const [bytes, wasFromGit] = [this.#fromGit(path), this.#known.fromGit.includes(name)];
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
    const { directory } = this;
    const readFile = (path: string): string | undefined => {
      const bytes = this.#readBytes(path);
      return bytes && decodeTextFile(bytes, path);
    };
    const base = { cwd: this.#checkout.root, directory, readFile, readBytes: this.#readBytes, name: this.#known.stack };
    if (this.view === undefined) return { ...base, environment: {} };
    const kept = this.view.project;
    const inFolder = (names: readonly string[]): string[] => names.map((name) => resolve(directory, name));
    const present = (paths: string[]): string[] => (paths.every((path) => readFile(path) !== undefined) ? paths : []);
    const envFiles = present(inFolder(kept.envFiles));
    const inGit = (envFiles.length > 0 ? envFiles : inFolder(['.env']))
      .filter((path) => isWithin(path, this.#checkout.root))
      .flatMap((path) => namesIn(this.#fromGit(path)?.toString() ?? '') ?? []);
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
  async load(client: ApiClient): Promise<{ project: Project; holdings: MountPlan['holdings'] }> {
    const { stack } = this.#known;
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
    const { holdings } = planMounts(project, tools.serviceMounts(project));
    for (const { path, adoptedFrom, volume } of holdings) {
      const source = path ?? adoptedFrom;
      if (source === undefined) continue;
      if (isWithin(source, this.#checkout.root)) this.use(source);
      else if (path !== undefined && this.view?.seeds[volume] === undefined)
        throw new TaskOrgError('invalid_input', `the bind ${path} leads out of the repository`, {
          hint: 'move its files into it',
        });
    }
    return { project, holdings };
  }
}
