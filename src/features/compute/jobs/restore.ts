import type { ApiClient } from '#client/api-client.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { sharedTaskName } from '#model/shared-volumes.ts';
import {
  type ExportedState,
  type FeatureRestore,
  importRecord,
  isRecordOf,
  recordsOf,
} from '#features/restore-hooks.ts';
import { schedules } from './core/records.ts';
import type { ScheduleRecord } from './model.ts';

interface ExportedData {
  readonly tasks: readonly { readonly name: string; readonly data: readonly { readonly backup: unknown }[] }[];
}

const sharedTasksOf = ({ spec }: ScheduleRecord): string[] =>
  spec.tasks.flatMap(({ sharedVolumes }) => (sharedVolumes === undefined ? [] : sharedTaskName(sharedVolumes)));

/**
 * Imports a schedule after its inputs, images, secrets and the data of its shared volumes, because it fires at once.
 * `sendInputs` stores a schedule's inputs under the new cluster's key, and returns their new root.
 */
export function scheduleRestore(
  client: ApiClient,
  manifest: ExportedState,
  sendInputs: (schedule: string) => Promise<ChunkId>,
): FeatureRestore {
  const exported = [...recordsOf(manifest, schedules)];
  const withData = new Set(manifest.tasks?.filter(({ data }) => data.length > 0).map(({ name }) => name));

  async function start(name: string, schedule: ScheduleRecord): Promise<void> {
    const needed = sharedTasksOf(schedule).filter((task) => withData.has(task));
    const { tasks } = needed.length === 0 ? { tasks: [] } : await client.get<ExportedData>('/v1/export');
    const isRestored = (task: string): boolean => tasks.some((one) => one.name === task && one.data[0]?.backup);
    const missing = needed.find((task) => !isRestored(task));
    if (missing !== undefined)
      throw new TaskOrgError('refused', `it was not imported, because the data of ${missing} is missing`);
    const { spec } = schedule;
    const inputs = spec.files?.upload && { files: { ...spec.files, upload: await sendInputs(name) } };
    await importRecord(client, schedules, name, { ...schedule, spec: { ...spec, ...inputs } });
  }

  return {
    ownsRecord: (key) => isRecordOf([schedules], key),
    starts: () => exported.map(([name, schedule]) => [`schedule ${name}`, () => start(name, schedule)]),
  };
}
