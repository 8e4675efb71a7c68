import type { ClusterState } from '#core/state/types.ts';
import { partsOfDataSet } from '#model/backups.ts';
import type { ProblemFields } from '#services/api/feature-views.ts';

/** The backups of removed tasks that are held after deletions in a live folder. A present task reports its own. */
export function deletedFilesOfRemoved({ dataSets, taskNames }: ClusterState): Pick<ProblemFields, 'deletedFiles'> {
  const deletedFiles = [...dataSets.values()].flatMap(({ id, backups }) => {
    const { taskName: task } = partsOfDataSet(id);
    const backup = taskNames.has(task) ? undefined : backups.findLast(({ held }) => held?.liveFolder !== undefined);
    return backup?.held?.liveFolder ? { task, backup: backup.root, liveFolder: backup.held.liveFolder } : [];
  });
  return deletedFiles.length > 0 ? { deletedFiles } : {};
}
