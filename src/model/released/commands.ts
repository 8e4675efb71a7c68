import type { TSchema } from 'typebox';
import { clusterVersion, type HasCluster, PREVIOUS_RELEASE } from '../cluster-version.ts';
import { decodeCommand, encodeCommand } from '../command-codec.ts';
import { COMMAND_VERSION, type Command } from '../commands.ts';
import { nodeId, taskId, wallMs } from '../ids.ts';
import { type Checked, checker } from '../record-schemas.ts';
import type { TaskSpec } from '../task-spec.ts';
import { RECORDS_VERSION } from '../wire.ts';
import commandsV7 from './commands-v7.json' with { type: 'json' };
import { misfits } from './misfit.ts';
import type { SchemaSet } from './schema-set.ts';
import { version14 } from './v14.ts';

// The frozen schemas of the previous release. Checking a command against them finds every new command, new field and raised limit,
// so none of these needs a version check of its own. The commands of version 7 serve only the replay of its logs.

export const RELEASED: ReadonlyMap<number, () => SchemaSet> = new Map([
  [7, () => ({ commands: commandsV7, featureCommands: {}, records: {}, messages: {} })],
  [14, version14],
]);

// Built and compiled on first use, which never comes in a cluster at the current version.
const built = new Map<number, SchemaSet>();
const checks = new Map<object, (value: unknown, sizeBytes: number) => Checked<unknown>>();

function schemasAt(version: number): SchemaSet | undefined {
  const schemas = version === RECORDS_VERSION ? undefined : (built.get(version) ?? RELEASED.get(version)?.());
  if (schemas !== undefined) built.set(version, schemas);
  return schemas;
}

/** The first field of `value` that the schema `name` rejects, or `name` itself if there is no such schema. */
function rejectedField(schemas: SchemaSet['commands'], name: string, value: unknown): string | undefined {
  const schema = Object.hasOwn(schemas, name) ? schemas[name] : undefined;
  if (schema === undefined) return name;
  const check = checks.get(schema) ?? checker(schema as TSchema);
  checks.set(schema, check);
  if (check(value, Number.POSITIVE_INFINITY).ok) return undefined;
  const [path = []] = misfits(schema, value);
  // A task's fields are named as in its document.
  return path.join('.').replace(/^(submission\.)?spec\./, '') || name;
}

/** What a peer of that released version could not decode in the command. Undefined: it can, or the version is the current one. */
export function unreadableAt(version: number, command: Command): string | undefined {
  const schemas = schemasAt(version);
  if (schemas === undefined) return undefined;
  if (command.type !== 'feature')
    return rejectedField(schemas.commands, command.type, { v: COMMAND_VERSION, ...command });
  const inBody = rejectedField(schemas.featureCommands, command.name, command.body);
  if (inBody !== undefined || command.name !== 'record.import') return inBody;
  // An older peer would refuse to import a record that a newer one accepts, and their states would differ.
  const { key, value } = command.body as { readonly key: string; readonly value: unknown };
  return rejectedField(schemas.records, key.split('/')[0] ?? '', value);
}

/** The version at which a new command is applied: the master first raises a cluster that is below the previous release's. */
const versionForNewCommands = (state: HasCluster): number => Math.max(clusterVersion(state), PREVIOUS_RELEASE.records);

/** The reason to refuse a new command in that cluster, if there is one. */
export function whyUnsupported(state: HasCluster, command: Command): string | undefined {
  const version = versionForNewCommands(state);
  const field = unreadableAt(version, command);
  return field === undefined
    ? undefined
    : `'${field}' is not supported at cluster version ${version}; upgrade every machine first (task-org cluster status lists them)`;
}

/** The same for a task that is not in a command yet, or that a command carries encrypted. */
export function whySpecUnsupported(state: HasCluster, spec: TaskSpec): string | undefined {
  if (clusterVersion(state) === RECORDS_VERSION) return undefined;
  const update = { type: 'task.update', by: nodeId('any'), at: wallMs(0), taskId: taskId('any'), spec } as const;
  const decoded = decodeCommand(encodeCommand(update));
  return decoded.ok ? whyUnsupported(state, decoded.command) : undefined;
}

export const isFirstReleaseCommand = (type: string): boolean => Object.hasOwn(commandsV7, type);
