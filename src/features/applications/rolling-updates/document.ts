import { setImmediate as yieldToEvents } from 'node:timers/promises';
import { stringify } from 'yaml';
import { documentWorker } from '#adapters/worker/documents.ts';
import { inheritPins } from '#core/state/apply-image-pins.ts';
import { sameValue } from '#core/state/stable.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes, formatDuration, parseBytes, parseDurationMs } from '#model/human-units.ts';
import { isRecord } from '#model/schema-check.ts';
import { documentOf } from '#model/task-document-of.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { parseTask } from '#services/api/routes-tasks.ts';
import { sameReplicas } from './model.ts';
import type { EditView } from './schemas.ts';
import type { editReaders } from './worker.ts';

// Deployed tasks as YAML that people edit, and what such an edit changes.

type Fields = Record<string, unknown>;

/** Stands for an environment value, which is stored encrypted. */
const HIDDEN = '(hidden)';
/** Shown first, and also when they have their default. */
const MAIN_FIELDS = ['name', 'service', 'image', 'command', 'args', 'replicas', 'replication'];
/** Fields with durations or sizes, and no text of the user's that could be taken for one. */
const FIELDS_WITH_UNITS = ['memory', 'reservations', 'stopGrace', 'restart', 'backup', 'healthCheck', 'update'];

const read = documentWorker<typeof editReaders>('edits');

/** One document of an edited text. */
export interface EditedTask {
  readonly document: Fields;
  /** Not yet checked against allow-lists and secrets. */
  readonly spec: TaskSpec;
  readonly before: TaskSpec | undefined;
  readonly fields: EditView['steps'][number]['fields'];
}

const parse = (api: ApiContext, document: unknown, before: TaskSpec | undefined): TaskSpec =>
  parseTask({ ...api, admit: (spec) => spec }, document, undefined, before);

/** `30s` for `30000ms`, and `256 MiB` for a number of bytes, where that is exact. */
function withUnits(key: string, value: unknown): unknown {
  if (isRecord(value)) return Object.fromEntries(Object.entries(value).map(([k, v]) => [k, withUnits(k, v)]));
  if (key === 'memory' && typeof value === 'number')
    return value > 0 && parseBytes(formatBytes(value)) === value ? formatBytes(value) : value;
  const ms = typeof value === 'string' && /^\d+ms$/.test(value) ? parseDurationMs(value) : undefined;
  return ms !== undefined && parseDurationMs(formatDuration(ms)) === ms ? formatDuration(ms) : value;
}

function fullDocument(spec: TaskSpec): Fields {
  const document: Fields = documentOf(spec);
  const keys = [...MAIN_FIELDS, ...Object.keys(document).sort()].filter((key) => document[key] !== undefined);
  return Object.fromEntries(
    keys.map((key) => [key, FIELDS_WITH_UNITS.includes(key) ? withUnits(key, document[key]) : document[key]]),
  );
}

/** Defaults are left out, so that they follow the edit: a task that gets its first volume also gets backups. */
function shortDocument(api: ApiContext, spec: TaskSpec): Fields {
  let document = fullDocument(spec);
  const meant = parse(api, document, spec);
  for (const key of Object.keys(document).filter((one) => !MAIN_FIELDS.includes(one))) {
    const { [key]: _, ...shorter } = document;
    try {
      if (sameValue(parse(api, shorter, spec), meant)) document = shorter;
    } catch {
      // The field is required.
    }
  }
  return document;
}

export async function definitionText(api: ApiContext, specs: readonly TaskSpec[]): Promise<string> {
  const texts: string[] = [];
  for (const spec of specs) {
    const { stack: _, ...document } = shortDocument(api, spec);
    if (document.env) document.env = Object.fromEntries(Object.keys(spec.env).map((name) => [name, HIDDEN]));
    texts.push(stringify(document, { lineWidth: 0, aliasDuplicateObjects: false }));
    await yieldToEvents();
  }
  return texts.join('---\n');
}

function flatten(value: unknown, path: string): [path: string, text: string][] {
  if (isRecord(value))
    return Object.entries(value).flatMap(([key, one]) => flatten(one, path ? `${path}.${key}` : key));
  return [[path, typeof value === 'string' ? value : JSON.stringify(value)]];
}

/** Compares documents, so that what a document cannot express is never a change. */
function changedFields(before: TaskSpec, after: TaskSpec): EditedTask['fields'] {
  const old = new Map(flatten(fullDocument(before), ''));
  const next = new Map(flatten(fullDocument(after), ''));
  return [...new Set([...old.keys(), ...next.keys()])]
    .filter((path) => old.get(path) !== next.get(path))
    .map((path) => {
      const [was, is] = [old.get(path), next.get(path)];
      const isHidden = path.startsWith('env.');
      return {
        path,
        ...(was !== undefined && { before: isHidden ? HIDDEN : was }),
        ...(is !== undefined && { after: is }),
      };
    });
}

const fault = (path: string, message: string): TaskOrgError =>
  new TaskOrgError('invalid_input', message, { details: [{ path, message }] });

function readTask(api: ApiContext, document: Fields, deployed: readonly TaskSpec[], stack?: string): EditedTask {
  const before = stack === undefined ? deployed[0] : deployed.find(({ name }) => name === document.name);
  let spec = parse(api, document, before);
  if (Object.values(spec.env).includes(HIDDEN)) {
    const env = Object.entries(spec.env).map(([name, value]) => {
      if (value !== HIDDEN) return [name, value];
      if (before && Object.hasOwn(before.env, name)) return [name, before.env[name]];
      throw fault(`env.${name}`, `${spec.name} has no stored value of it; enter the value`);
    });
    document.env = Object.fromEntries(env);
    spec = parse(api, document, before);
  }
  return {
    document,
    spec,
    before,
    fields: before ? changedFields(parse(api, fullDocument(before), before), spec) : [],
  };
}

/** Reads the edited text of one task, or of the tasks of `stack`. Throws invalid_input with line numbers. */
export async function readEdit(
  api: ApiContext,
  text: string,
  deployed: readonly TaskSpec[],
  stack?: { readonly name: string; readonly maxTasks: number },
): Promise<EditedTask[]> {
  const tasks: EditedTask[] = [];
  for (const [index, document] of (await read('documents', { text, stack })).entries()) {
    try {
      if (tasks.some(({ spec }) => spec.name === document.name)) throw fault('name', 'is given twice');
      tasks.push(readTask(api, document, deployed, stack?.name));
    } catch (error) {
      if (!(error instanceof TaskOrgError) || error.details.length === 0) throw error;
      await read('refuse', { text, index, issues: error.details });
    }
    await yieldToEvents();
  }
  return tasks;
}

/** An edit that leaves the image's name alone keeps its version, even if the tag has moved. */
export const keepingImageVersion = ({ images }: ApiContext): ApiContext['images'] => ({
  resolve: async (spec, before) => (before?.image === spec.image ? spec : images.resolve(spec, before)),
});

export const replacesReplicas = ({ before, spec }: EditedTask): boolean =>
  before !== undefined && !sameReplicas(before, inheritPins(before, spec));

/** Names the volumes that no task has after the edit. */
export function droppedVolumeWarnings(tasks: readonly EditedTask[]): string[] {
  const kept = new Set(tasks.flatMap(({ spec }) => ownDataVolumes(spec).map(({ name }) => name)));
  return tasks.flatMap(({ before }) =>
    (before ? ownDataVolumes(before) : [])
      .filter(({ name }) => !kept.has(name))
      .map(({ name }) => `${before?.name} no longer has the volume '${name}'; to keep its files, download them first`),
  );
}
