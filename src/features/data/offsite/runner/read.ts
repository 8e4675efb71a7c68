import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { DamagedData, parseRecoveryKey, type Repository } from '#features/data/export/client.ts';
import type { Question, ReadJob, StoredSnapshot } from './protocol.ts';

/** Reads a target's manifests once, and returns what answers questions about those snapshots. */
export async function openForReading(
  repository: Repository,
  job: ReadJob,
): Promise<(question: Question) => Promise<unknown>> {
  const key = parseRecoveryKey(job.recoveryKey);
  const { sound } = await repository.snapshots();
  const bySet = new Map<string, StoredSnapshot[]>();
  for (const snapshot of sound) {
    const { tasks, clusterId, dataKeys } = snapshot.open(key);
    const about = { at: snapshot.about.at, ...(clusterId !== job.clusterId && { dataKeys: [...dataKeys] }) };
    for (const { name, data } of tasks)
      for (const { slot, root } of data)
        bySet.set(dataSetOf(name, slot), [...(bySet.get(dataSetOf(name, slot)) ?? []), { ...about, root }]);
  }
  // Any snapshot's reader finds the chunks of all.
  const reader = sound[0] && (await repository.reader(sound[0], key));
  return async (question) => {
    if (!Array.isArray(question)) return bySet.get(question) ?? [];
    if (reader === undefined) throw new TaskOrgError('not_found', `${repository.label} holds no snapshot`);
    const chunks: Uint8Array[] = [];
    // Each is copied, because it may be a view of a much larger download.
    try {
      for await (const { stored } of reader.chunks(question)) chunks.push(new Uint8Array(stored));
    } catch (error) {
      if (!(error instanceof DamagedData)) throw error;
    }
    // From the first damaged one on, they are empty. The asker can then tell damage from a target that cannot be reached.
    return question.map((_, i) => chunks[i] ?? new Uint8Array(0));
  };
}
