import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { referencesOf } from '#model/task-secrets.ts';
import { DamagedData, parseRecoveryKey, type Manifest, type Repository } from '#features/data/export/client.ts';
import type { Question, ReadJob, StoredSnapshot, StoredStack } from './protocol.ts';

function stackIn({ tasks: all, records = [] }: Manifest, stack: string): Pick<StoredStack, 'tasks' | 'records'> {
  const tasks = all.filter(({ document }) => document.stack === stack);
  const keys = tasks.flatMap(({ document }) => referencesOf(document)).map(({ kind, source }) => `${kind}/${source}`);
  return { tasks, records: records.filter(({ key }) => keys.includes(key)) };
}

/** Reads a target's manifests once, and returns what answers questions about those snapshots. */
export async function openForReading(
  repository: Repository,
  job: ReadJob,
): Promise<(question: Question) => Promise<unknown>> {
  const key = parseRecoveryKey(job.recoveryKey);
  const { sound } = await repository.snapshots();
  const bySet = new Map<string, StoredSnapshot[]>();
  const listed: { snapshot: (typeof sound)[0]; about: Omit<StoredSnapshot, 'root'>; stacks: Set<unknown> }[] = [];
  for (const snapshot of sound) {
    const { tasks, keptData = [], clusterId, dataKeys } = snapshot.open(key);
    const about = { at: snapshot.about.at, ...(clusterId !== job.clusterId && { dataKeys: [...dataKeys] }) };
    const roots = [...tasks, ...keptData.map((one) => ({ ...one, seeds: [] }))].flatMap(
      ({ name, data, seeds = [] }) => [
        ...data.map(({ slot, root }) => [dataSetOf(name, slot), root] as const),
        ...seeds.map((seed) => [dataSetOf(seed.name, 0), seed.root] as const),
      ],
    );
    for (const [set, root] of new Map(roots)) bySet.set(set, [...(bySet.get(set) ?? []), { ...about, root }]);
    listed.push({ snapshot, about, stacks: new Set(tasks.map(({ document }) => document.stack)) });
  }
  // Any snapshot's reader finds the chunks of all.
  const reader = sound[0] && (await repository.reader(sound[0], key));
  return async (question) => {
    if (typeof question === 'string') return bySet.get(question) ?? [];
    if (!Array.isArray(question)) {
      const found = listed.find(({ about, stacks }) => about.at <= question.atMs && stacks.has(question.stack));
      return found ? { ...found.about, ...stackIn(found.snapshot.open(key), question.stack) } : null;
    }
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
