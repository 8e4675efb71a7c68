import { dataSetOf, newestBackup, type TakenBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import { type ApiContext, metaOf } from '#services/api/context.ts';
import { type DataReplacement, replaceData } from '#services/api/replace-data.ts';
import type { ImportView } from '../schemas.ts';
import { expectBackups, type Grafted } from '../service/import-files.ts';
import { pinBackup } from './backup-now.ts';

export interface SlotImport extends Pick<DataReplacement, 'readsData' | 'targets' | 'ahead'> {
  /** With this, a running task is stopped and started again instead of refused. */
  readonly restore?: Pick<DataReplacement, 'what' | 'stop'>;
  /** Stores the new data. `isAddition`: it has every present file unchanged, so the former backup may expire as usual. */
  stage(): Promise<TakenBackup & Partial<Pick<Grafted, 'isAddition' | 'plan'>>>;
}

/** Makes a slot of a stopped task continue from new data. `former` is the data that this replaced, kept as a manual backup. */
export async function importIntoSlot(
  ctx: ApiContext,
  task: TaskRecord,
  slot: number,
  { stage, restore, ...replacement }: SlotImport,
): Promise<ImportView> {
  const { name } = task.spec;
  const set = dataSetOf(name, slot);
  expectBackups(task);
  if (task.desired === 'running' && !restore)
    throw new TaskOrgError('refused', `task ${name} is running: files are put into stopped tasks only`, {
      hint: `task-org stop ${name}; for a running one: task-org exec -i ${name} tar x`,
    });
  let view = { backup: '', files: 0, sizeBytes: 0 };
  const unpinned: string[] = [];
  const { warnings = [] } = await replaceData(ctx, {
    what: `import into ${set}`,
    kind: 'import',
    stop: [[task]],
    ...(restore && { ...restore, kind: 'restore' }),
    ...replacement,
    sets: [set],
    stage: async () => {
      const { isAddition, plan: _, ...backup } = await stage();
      const newest = newestBackup(ctx.driver.peer.state().dataSets.get(set))?.root;
      const former = isAddition || newest === backup.root ? undefined : newest;
      const obstacle = former && (await pinBackup(ctx, set, former, 'restore'));
      if (obstacle) unpinned.push(`the data from before will expire like an automatic backup: ${obstacle}`);
      view = { backup: backup.root, files: backup.files, sizeBytes: backup.sizeBytes, ...(former && { former }) };
      return [{ type: 'backup.commit', ...metaOf(ctx), taskId: task.id, slot, set, backup, laidIn: true }];
    },
  });
  warnings.push(...unpinned);
  return { ...view, ...(warnings.length > 0 && { warnings }) };
}
