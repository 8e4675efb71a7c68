import { dirname, join, resolve } from 'node:path';
import { sameValue } from '#core/state/stable.ts';
import { foreignIssues } from '#model/foreign-documents.ts';
import { joinPath } from '#model/schema-check.ts';
import { TaggedValue } from '#model/yaml-bounded.ts';
import { readSource, type SourceDocument } from '#model/yaml-source.ts';
import type { Diagnostics, Location } from './diagnostics.ts';
import { parseEnvFile } from './env-file.ts';
import { type ComposeFile, composeFile, RESOURCE_KINDS, type Service } from './file-schema.ts';
import { interpolate, ValueError, type Variables } from './interpolate.ts';
import { keepsData } from './keeps-data.ts';
import { type KeyPath, merge } from './merge.ts';
import { type Cursor, isMap } from './readers.ts';

/** Undefined: there is no such file. The loader touches no file system itself. */
export type ReadFile = (path: string) => string | undefined;

export interface Source {
  readonly role: 'compose' | 'env';
  readonly text: string;
}

interface Origin {
  readonly directory: string;
  readonly variables: Variables;
  /** The files and services that led here through `include` and `extends`. */
  readonly trail: readonly string[];
}

interface Layer {
  readonly file: string;
  readonly model: ComposeFile;
  readonly resets: readonly KeyPath[];
}

const MAX_TRAIL = 32;

/** Reads Compose files into one model: variables, long forms, `extends`, `include` and overrides. */
export class ProjectReader {
  readonly relativePaths = new Set<string>();
  /** The variables of the project that included a service, by service name. */
  readonly includedVariables = new Map<string, Variables>();
  /** The files that were read, by path. */
  readonly sources = new Map<string, Source>();
  readonly diagnostics: Diagnostics;
  readonly #readFile: ReadFile;
  readonly #parsed = new Map<string, readonly SourceDocument[]>();

  constructor(readFile: ReadFile, diagnostics: Diagnostics) {
    this.#readFile = readFile;
    this.diagnostics = diagnostics;
  }

  /** `requiredBy` undefined: the file may be missing. */
  #text(path: string, role: Source['role'], requiredBy: Location | undefined): string {
    const text = this.#readFile(path);
    if (text !== undefined) this.sources.set(resolve(path), { role, text });
    if (text === undefined && requiredBy)
      this.diagnostics.error(requiredBy, `there is no file ${this.diagnostics.fileName(path)}`);
    this.diagnostics.spend(1000 + (text?.length ?? 0));
    return text ?? '';
  }

  envFile(path: string, outer: Variables, requiredBy: Location | undefined, raw = false): Variables {
    return parseEnvFile({ path, text: this.#text(path, 'env', requiredBy), raw }, outer, this.diagnostics);
  }

  /** Adds a file to `sources`, if it exists, so that it is stored with the project. */
  keepFile(path: string): void {
    this.#text(path, 'compose', undefined);
  }

  /** `outer` wins over `files`, which default to the directory's `.env`. */
  variables(outer: Variables, directory: string, files: readonly string[], where: Location): Map<string, string> {
    let all = new Map(outer);
    for (const path of files.length > 0 ? files : [join(directory, '.env')])
      all = new Map([...all, ...this.envFile(path, all, files.length > 0 ? where : undefined), ...outer]);
    return all;
  }

  documents(file: string, requiredBy: Location): readonly SourceDocument[] {
    const known = this.#parsed.get(file);
    if (known !== undefined) return known;
    const parsed = readSource(this.#text(file, 'compose', requiredBy), { tags: ['!reset', '!override'] });
    for (const { line, column, message } of parsed.ok ? [] : parsed.errors)
      this.diagnostics.error(
        this.diagnostics.at(file, () => line, { column }),
        message,
      );
    const documents = parsed.ok ? parsed.documents : [];
    this.#parsed.set(file, documents);
    return documents;
  }

  read(files: readonly string[], origin: Origin, requiredBy: Location): ComposeFile {
    let project: ComposeFile = {};
    for (const layer of files.flatMap((file) => this.#layers(file, origin, requiredBy))) {
      const { model, file, resets } = layer;
      const included = this.#included(model, { ...origin, trail: [...origin.trail, file] });
      const { services = {} } = model;
      for (const name of Object.keys(services)) services[name] = this.#extended(layer, name, origin);
      delete model.include;
      project = merge(merge(project, included, [], this.diagnostics), model, resets, this.diagnostics);
    }
    return project;
  }

  /** With `base`, only that service and those that it extends are read, so that the rest of the file may be invalid. */
  #layers(file: string, origin: Origin, requiredBy: Location, base?: string): Layer[] {
    const { diagnostics, relativePaths } = this;
    return this.documents(file, requiredBy).map(({ value, lineOf }) => {
      const locate = (key: string) => diagnostics.at(file, () => lineOf(key), { key });
      const at: Cursor = { ...origin, path: '', locate, diagnostics, relativePaths };
      const resets: KeyPath[] = [];
      const model = diagnostics.attempt(locate(''), () => {
        const foreign = foreignIssues(value);
        if (foreign) throw new ValueError(foreign[0].message);
        const filled = substitute(value, [], at, resets);
        return composeFile(base === undefined ? filled : onlyExtended(filled, base), at);
      });
      return { file, model: model ?? {}, resets };
    });
  }

  #hasVolumes({ volumes = [], volumes_from = [] }: Service): boolean {
    return (
      volumes_from.length > 0 ||
      volumes.some(
        ({ type, source = '', read_only }) => type === 'volume' || (!read_only && this.relativePaths.has(source)),
      )
    );
  }

  #isCycle({ trail }: Origin, next: string, where: Location): boolean {
    const isCycle = trail.includes(next) || trail.length > MAX_TRAIL;
    if (isCycle) this.diagnostics.error(where, `refers back to itself, or is more than ${MAX_TRAIL} levels deep`);
    return isCycle;
  }

  #extended(layer: Layer, name: string, origin: Origin): Service {
    const service = layer.model.services?.[name] ?? {};
    if (service.extends === undefined) return service;
    const { service: baseName, file } = service.extends;
    const where = this.diagnostics.locate(service, 'extends');
    const step = `${layer.file}#${name}`;
    if (this.#isCycle(origin, step, where)) return service;
    const next = { ...origin, trail: [...origin.trail, step], ...(file && { directory: dirname(file) }) };
    const source = (file ? this.#layers(file, next, where, baseName) : [layer]).findLast(
      ({ model }) => model.services?.[baseName],
    );
    if (source === undefined) {
      this.diagnostics.error(where, `there is no service ${baseName} to extend`);
      return service;
    }
    const resets = layer.resets
      .filter((path) => path.length > 2 && path[0] === 'services' && path[1] === name)
      .map((path) => path.slice(2));
    const merged = merge(this.#extended(source, baseName, next), service, resets, this.diagnostics);
    delete merged.extends;
    return merged;
  }

  #included(model: ComposeFile, origin: Origin): ComposeFile {
    let all: ComposeFile = {};
    for (const entry of model.include ?? []) {
      const where = this.diagnostics.locate(entry);
      if (entry.path.some((file) => this.#isCycle(origin, file, where))) continue;
      const directory = entry.project_directory ?? dirname(entry.path[0] ?? '');
      const variables = this.variables(origin.variables, directory, entry.env_file ?? [], where);
      const project = this.read(entry.path, { ...origin, directory, variables }, where);
      for (const [name, service] of Object.entries(project.services ?? {})) {
        if (service.build) service.build.context ??= directory;
        const { replication, ...defaults } = project['x-task-org'] ?? {};
        const reaching = replication !== undefined && keepsData(service, this.#hasVolumes(service)) && { replication };
        if (project['x-task-org']) service['x-task-org'] = { ...defaults, ...reaching, ...service['x-task-org'] };
        if (!this.includedVariables.has(name)) this.includedVariables.set(name, variables);
        if (!sameValue(all.services?.[name] ?? service, service))
          this.diagnostics.warn(where, `the service ${name} is in two included files; they are merged`);
      }
      const sections = Object.fromEntries((['services', ...RESOURCE_KINDS] as const).map((key) => [key, project[key]]));
      all = merge(all, sections, [], this.diagnostics);
    }
    return all;
  }
}

/** Reduces a document to the service `name`, and the services of the same document that it extends. */
function onlyExtended(document: unknown, name: string): unknown {
  const services = isMap(document) && isMap(document.services) ? document.services : {};
  const kept = new Map<string, unknown>();
  let next: unknown = name;
  while (typeof next === 'string' && Object.hasOwn(services, next) && !kept.has(next)) {
    const service: unknown = services[next];
    kept.set(next, service);
    const base = isMap(service) ? service.extends : undefined;
    next = isMap(base) && base.file === undefined ? base.service : base;
  }
  return { services: Object.fromEntries(kept) };
}

/** Fills in variables, and moves the merge tags to `resets`. */
function substitute(value: unknown, path: readonly (string | number)[], at: Cursor, resets: KeyPath[]): unknown {
  const { diagnostics, variables } = at;
  diagnostics.spend(32);
  if (value instanceof TaggedValue) {
    resets.push(path.map(String));
    return value.tag === '!reset' ? undefined : substitute(value.value, path, at, resets);
  }
  const child = (item: unknown, key: string | number): unknown => substitute(item, [...path, key], at, resets);
  if (Array.isArray(value)) return value.map(child).filter((item) => item !== undefined);
  if (isMap(value)) return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, child(item, key)]));
  if (typeof value !== 'string') return value;
  const where = at.locate(path.reduce<string>(joinPath, ''));
  const filled = diagnostics.attempt(where, () =>
    interpolate(value, {
      get: (name) => diagnostics.variable(variables, name),
      onUnset: (name) => diagnostics.unsetVariable(where, name),
    }),
  );
  diagnostics.spend(filled?.length ?? 0);
  return filled;
}
