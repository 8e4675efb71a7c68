import type { ApiClient } from '#client/api-client.ts';
import type { RecordTable } from '#core/state/descriptors.ts';
import { decodeCbor, encodeCbor } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskSpec } from '#model/task-spec.ts';

/** What a feature sees of an export. */
export interface ExportedState {
  readonly clusterId: string;
  /** The exported cluster's data keys, newest first. */
  readonly dataKeys: readonly Uint8Array[];
  /** Each value is base64url of dag-cbor. */
  readonly records?: readonly { readonly key: string; readonly value: string }[];
  readonly tasks?: readonly TaskToRestore[];
  readonly images?: readonly { readonly name: string }[];
  readonly domain?: string;
  /** Set if it was read from S3, SFTP or rclone, where only off-site runs write. */
  readonly sourceUrl?: string;
  readonly replicatesByDefault?: boolean;
}

export interface TaskToRestore {
  readonly name: string;
  readonly document: Partial<TaskSpec>;
  readonly data: readonly unknown[];
  readonly seeds?: readonly unknown[];
}

/** A feature's hooks for `cluster restore`, if its records cannot be imported unchanged. All must be idempotent. */
export interface FeatureRestore {
  /** Whether the feature imports or skips this record itself. */
  ownsRecord(key: string): boolean;
  /** Images that the selected tasks need besides their own. */
  readonly images?: readonly string[];
  /** For a task that the feature creates itself: `data` restores only its volumes and files, and `skip` nothing. */
  actionFor?(task: TaskToRestore): 'data' | 'skip' | undefined;
  /**
   * Runs before any task is restored. Imports the records in a state that leaves the controller idle. Returns warnings.
   */
  importRecords?(): Promise<readonly string[]>;
  /** Fields that replace those of an exported task's document. */
  overridesFor?(task: TaskToRestore): Partial<TaskSpec>;
  /** Runs after all tasks, but not in a rehearsal or beside the original cluster. Lists what was running, each with a function that starts it again. */
  starts?(): readonly (readonly [name: string, start: () => Promise<unknown>])[];
  /** A task that stays stopped in such a restore. */
  readonly outsideTask?: string | undefined;
  /** What it may run besides the exported tasks. Their floating addresses and domains are then withheld too. */
  readonly specs?: readonly Partial<TaskSpec>[];
  /** Signs that the exported cluster still runs, a sentence each. Must not throw. */
  whoAnswers?(): Promise<readonly string[]>;
}

/** Prepares the hooks without changing anything. `only` is the selected tasks, or undefined for a full restore. `stacks`: the selected ones. */
export type FeatureRestores = (
  client: ApiClient,
  exported: ExportedState,
  only: readonly TaskToRestore[] | undefined,
  stacks: readonly string[],
) => Promise<readonly FeatureRestore[]>;

export const isRecordOf = (tables: readonly { readonly prefix: string }[], key: string): boolean =>
  tables.some(({ prefix }) => key.startsWith(`${prefix}/`));

/** The exported records of one table, by id. */
export function recordsOf<T>({ records = [] }: Pick<ExportedState, 'records'>, table: RecordTable<T>): Map<string, T> {
  const found = new Map<string, T>();
  for (const { key, value } of records.filter((record) => isRecordOf([table], record.key))) {
    const decoded = decodeCbor(Buffer.from(value, 'base64url'), value.length);
    const checked = decoded.ok ? table.check(decoded.value) : decoded;
    if (!checked.ok) throw new TaskOrgError('invalid_input', `${key} in the export is damaged: ${checked.error}`);
    found.set(key.slice(table.prefix.length + 1), checked.value as T);
  }
  return found;
}

/** An existing record is kept. */
export async function importRecord<T>(client: ApiClient, table: RecordTable<T>, id: string, value: T): Promise<void> {
  const encoded = Buffer.from(encodeCbor(value)).toString('base64url');
  await client.json('POST', '/v1/import/records', { key: `${table.prefix}/${id}`, value: encoded });
}
