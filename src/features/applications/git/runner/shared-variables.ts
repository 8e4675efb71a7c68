import { dirname, isAbsolute, join, resolve } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { type LoadOptions, loadProjectTools } from '#features/applications/compose/client.ts';
import type { Environment } from '../model.ts';
import { assignmentOf, assignmentsOf, namesIn, variablesIn } from './env-files.ts';

const { loadProject, unlessInvalid } = await loadProjectTools();

/** The stack's first file of variables. It is stored with the stack, which therefore never needs its repository. */
export const DEFAULTS_FILE = '.env.repository';

/** The variables and env files of a repository, as one stack sees them. */
export class SharedVariables {
  /** The texts that the stack has read, by their names in the repository's settings. */
  readonly inputs = new Map<string, string>();
  readonly #environment: Environment;
  readonly #root: string;
  readonly #directory: string;
  #defaults: string | undefined;

  constructor(environment: Environment, root: string, directory: string) {
    this.#environment = environment;
    this.#root = root;
    this.#directory = directory;
  }

  /** Returns the repository's file at `path`, or at one of the other absolute paths that mean the same file. */
  read(path: string, aliases: readonly (string | undefined)[]): string | undefined {
    const paths = [path, ...aliases.filter((one) => one !== undefined)];
    const file = Object.entries(this.#environment.envFiles ?? {}).find(
      ([name, { origin }]) => paths.includes(resolve(this.#root, name)) || paths.includes(origin ?? ''),
    );
    const [name = '', text] =
      path === join(this.#directory, DEFAULTS_FILE) ? [DEFAULTS_FILE, this.#defaults] : [file?.[0], file?.[1].text];
    if (text !== undefined) this.inputs.set(name, text);
    return text;
  }

  /** All assignments that apply to the stack. Later ones win, so the nearest env file is last. */
  #assignments(): string {
    const { variables = {}, envFiles = {} } = this.#environment;
    const files = Object.entries(envFiles)
      .map(([name, { text }]) => ({ name, text, scope: isAbsolute(name) ? '/' : dirname(resolve(this.#root, name)) }))
      .filter(({ scope }) => isWithin(this.#directory, scope))
      .sort((a, b) => a.scope.length - b.scope.length);
    const broken = files.find(({ text }) => namesIn(text) === undefined);
    if (broken !== undefined)
      throw new TaskOrgError('invalid_input', `the repository's env file ${broken.name} has a mistake`, {
        hint: 'replace it with task-org git set REPOSITORY --env-file FILE',
      });
    return [...Object.entries(variables).map(assignmentOf), ...files.map(({ text }) => text)].join('\n');
  }

  /** Adds the variables that the project uses and does not set itself. Others must not reach its stored files or its digest. */
  withDefaults(options: LoadOptions): LoadOptions {
    const all = this.#assignments();
    if (all === '') return options;
    const usual = [join(this.#directory, '.env')].filter((path) => options.readFile(path) !== undefined);
    const ownFiles = options.envFiles?.length ? options.envFiles : usual;
    const own = [
      ...Object.keys(options.environment),
      ...ownFiles.flatMap((path) => namesIn(options.readFile(path) ?? '') ?? []),
    ];
    // Compose's own variables would give all stacks the same name or files.
    const isOpen = (name: string): boolean => !own.includes(name) && !name.startsWith('COMPOSE_');
    const open = [...(variablesIn(all) ?? [])].filter(([name]) => isOpen(name));
    const trial = { ...options, environment: { ...Object.fromEntries(open), ...options.environment } };
    const project =
      unlessInvalid(() => loadProject({ ...trial, profiles: ['*'] })) ?? unlessInvalid(() => loadProject(trial));
    // A project with mistakes gets all of them, so that its errors are its own.
    const text = assignmentsOf(all, (name) => isOpen(name) && (project?.diagnostics.usedVariables.has(name) ?? true));
    if (text === '') return options;
    this.#defaults = text;
    return { ...options, envFiles: [join(this.#directory, DEFAULTS_FILE), ...ownFiles] };
  }
}
