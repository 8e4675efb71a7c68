import type { ApiClient } from '#client/api-client.ts';
import { formatTime } from '#model/dates.ts';
import { formatAge } from '#model/human-units.ts';
import { TaskOrgError } from '#model/errors.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { VolumeView } from '#services/api/schemas-data.ts';
import { type FetchChunks, SnapshotReader } from '#storage/paths/snapshot-reader.ts';
import { age, note, printWarnings } from '#terminal/output.ts';
import {
  type ExportedData,
  type ExportView,
  isUnfinishedRestore,
  readOrExplain,
  type Source,
} from '#features/data/export/client.ts';
import { envOwner } from '#features/applications/secrets/model.ts';
import { openEnv } from '#features/applications/secrets/restore.ts';
import type { LivingTask, SavedTask } from './plan.ts';

// The tasks of a snapshot and of the cluster, in a form that can be compared.

/** The variables of a stack are encrypted with their cluster's keys. */
function specOf(name: string, document: unknown, dataKeys: readonly Uint8Array[]): TaskSpec {
  const parsed = parseTaskDocument(document);
  if (!parsed.ok)
    throw new TaskOrgError('wrong_version', `this release cannot read the definition of ${name}`, {
      details: parsed.issues,
      hint: 'use the release of task-org that wrote it, or a later one',
    });
  const { spec } = parsed;
  return { ...spec, env: openEnv(dataKeys, envOwner(spec), spec.env) };
}

export const savedTasks = ({ manifest }: Source): SavedTask[] =>
  manifest.tasks.map(({ name, document, pins, data }) => ({
    spec: specOf(name, document, manifest.dataKeys),
    pins,
    data,
  }));

/** Without those that an interrupted restore has begun to create, so that repeating it finishes them. */
export async function livingTasks(client: ApiClient, source: Source): Promise<LivingTask[]> {
  const { tasks, dataKeys } = await client.get<ExportView>('/v1/export');
  const { items } = await client.get<{ items: VolumeView[] }>('/v1/volumes');
  const keys = dataKeys.map((key) => Buffer.from(key, 'base64url'));
  return tasks
    .filter((task) => !isUnfinishedRestore(source.manifest, task))
    .map(({ name, document, pins }) => ({
      spec: specOf(name, document, keys),
      pins,
      imageVolumes: items.find(({ task }) => task === name)?.volumes.map((one) => ({ ...one, readOnly: false })) ?? [],
    }));
}

/** A target answers slowly, and reads neighbouring chunks with one request. */
const CHUNKS_PER_DOWNLOAD = 32;

/** Reads one data set straight from the target. */
export function treeOf(source: Source, { root }: ExportedData): SnapshotReader {
  const fetch: FetchChunks = async (ids) => {
    const chunks: Uint8Array[] = [];
    // A copy, because the bytes may be a view of a much larger download.
    for await (const { stored } of readOrExplain(source, root, ids)) chunks.push(Buffer.from(stored));
    return chunks;
  };
  return new SnapshotReader(root, source.manifest.dataKeys, fetch, CHUNKS_PER_DOWNLOAD);
}

/** Relative, because only the snapshot's own time chooses it in `--at`. */
export const dataTime = ({ at }: { readonly at: number }, snapshot: Pick<Source, 'at'>): string =>
  snapshot.at - at < 1000 ? 'that time' : `${formatAge(snapshot.at - at)} before that`;

export function noteSnapshot({ label, at, manifest, warnings }: Source): void {
  note(`From the snapshot of ${formatTime(at)} (${age(at)}) of cluster ${manifest.clusterId} in ${label}:`);
  printWarnings(warnings);
}
