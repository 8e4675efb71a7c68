import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { sameValue } from '#core/state/stable.ts';
import { apply } from '#core/state/state.ts';
import type { Applied } from '#core/state/types.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import { COMMAND_VERSION, type Command } from '#model/commands.ts';
import { logIndex } from '#model/ids.ts';
import { misfits } from '#model/released/misfit.ts';
import { isRecord } from '#model/schema-check.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { init, START } from '#test/core/state/fixtures.ts';
import { loadStateMachine, RELEASES, type Release, type StateMachine } from '#test/fixtures/releases.ts';
import { outcomeOf, type RecordedLog, writeLogs } from './recorded-logs.ts';
import { simulatedLog } from './source-logs.ts';

// Applies many logs with the state machine of a release, and stores what each entry did.

const CATALOG = createCatalog(FEATURE_CORES);

export async function recordLogs(release: Release, testLogs: readonly (readonly Command[])[]): Promise<void> {
  const machine = await loadStateMachine(release);
  const catalog = release === '0.1.0' ? undefined : machine.createCatalog(machine.FEATURE_CORES);
  const forms = new Map<string, Command | undefined>();
  const formOf = (command: Command) =>
    forms.getOrInsertComputed(JSON.stringify(command), () => readableForm(machine, catalog, command));
  const readable = testLogs.map((log) => foundedAt(RELEASES[release], log).flatMap((command) => formOf(command) ?? []));
  const logs = [simulatedLog(release), ...distinctLogs(readable, RELEASES[release])].map((log): RecordedLog => {
    const state = machine.createState(catalog);
    return log.map(encodeCommand).map((bytes, i) => ({
      bytes,
      outcome: outcomeOf(machine.applyEntry(state, logIndex(i + 1), bytes)),
    }));
  });
  writeLogs(release, logs);
}

/** The log of a cluster that is at `version` from its first entry to its last. */
function foundedAt(version: number, log: readonly Command[]): Command[] {
  const first = log.find(({ type }) => type === 'cluster.init') ?? { ...init, by: 'n1', at: START };
  const founding = first as Extract<Command, { type: 'cluster.init' }>;
  const isVersionSetting = (command: Command) => command.type === 'setting.set' && command.key === VERSION_SETTING;
  const rest = log.filter((command) => command.type !== 'cluster.init' && !isVersionSetting(command));
  return [{ ...founding, cluster: { ...founding.cluster, version } }, ...rest];
}

/** The command without the fields that the release does not know. Undefined if its peers would still not have proposed it. */
function readableForm(
  machine: StateMachine,
  catalog: typeof CATALOG | undefined,
  original: Command,
): Command | undefined {
  const command = structuredClone({ v: COMMAND_VERSION, ...original });
  const decodes = (): boolean => machine.decodeCommand(encodeCommand(command)).ok;
  if (!makeFit(command, machine.COMMAND_SCHEMAS[command.type], decodes)) return undefined;
  if (command.type !== 'feature') return command;
  const descriptor = catalog?.commands.get(command.name);
  if (!makeFit(command.body, descriptor?.schema, () => descriptor?.check(command.body).ok === true)) return undefined;
  if (command.name !== 'record.import') return command;
  const { key, value } = command.body as { readonly key: string; readonly value: unknown };
  return machine.checkStatePair(key, value, catalog).ok ? command : undefined;
}

/** Deletes the fields of `value` that `schema` rejects. `fits` is a faster check of the same schema. */
function makeFit(value: unknown, schema: object | undefined, fits: () => boolean): boolean {
  if (fits()) return true;
  for (const path of schema ? misfits(schema, value) : []) {
    const parent = path.slice(0, -1).reduce((part, key) => (part as Record<string, unknown>)[key], value);
    if (isRecord(parent)) Reflect.deleteProperty(parent, path.at(-1) ?? '');
  }
  return fits();
}

/**
 * Keeps each log up to its last entry of a new kind, and drops the logs that have none. The kind is what the entry does at `version`,
 * and what it would do at the next version, so the logs that tell these apart stay.
 */
function distinctLogs(logs: readonly (readonly Command[])[], version: number): (readonly Command[])[] {
  const seen = new Set<string>();
  return logs
    .toSorted((a, b) => a.length - b.length)
    .map((log) => {
      const next = applyAll(foundedAt(Math.min(version + 1, RECORDS_VERSION), log));
      let length = 0;
      for (const [i, applied] of applyAll(log).entries()) {
        const other = next[i] as Applied;
        const kind = [kindOf(applied), kindOf(other), sameValue(applied.puts, other.puts)].join();
        if (!seen.has(kind)) length = i + 1;
        seen.add(kind);
      }
      return log.slice(0, length);
    })
    .filter((log) => log.length > 0);
}

function applyAll(log: readonly Command[]): Applied[] {
  const state = createState(CATALOG);
  return log.map((command, i) => apply(state, logIndex(i + 1), command));
}

/** The command's name, its result, and the names of the fields that it wrote. */
function kindOf({ command, result, puts }: Applied): string {
  const fields = puts.flatMap(({ key, value }) => fieldsOf(value, key.split('/')[0] ?? '', 2));
  const name = command.type === 'feature' ? command.name : command.type;
  return [name, result.ok || result.code, ...new Set(fields.sort())].join();
}

function fieldsOf(value: unknown, path: string, depth: number): string[] {
  if (!isRecord(value) || depth === 0) return [value === null ? `${path}=null` : path];
  return Object.entries(value).flatMap(([key, part]) => fieldsOf(part, `${path}.${key}`, depth - 1));
}
