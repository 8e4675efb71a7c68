import { describeSpacePlan } from '#core/backup/space-needs.ts';
import { PLANNED_BYTES } from '#model/disk-space.ts';
import { note } from '#terminal/output.ts';
import { bytesIn, type PreparedMounts } from '#features/data/project-volumes/client.ts';
import type { DeployRequest, DeployView } from '../schemas.ts';
import type { BindImport } from './import-binds.ts';

/** Adds the space that the project's files and the imported binds will need. Only a large upload costs the second dry run. */
export async function withUploadSpace(
  plan: DeployView,
  { holdings, manifests }: PreparedMounts,
  imports: readonly BindImport[],
  dryRun: (uploads: DeployRequest['uploads']) => Promise<DeployView>,
): Promise<DeployView> {
  const sized = holdings.map(({ task, volume, path = '', importedFrom }) => ({
    task,
    volume,
    bytes: imports.find((one) => one.path === importedFrom)?.bytes ?? bytesIn(manifests.get(path)),
  }));
  // Several mounts can refer to one volume.
  const uploads = [...new Map(sized.map((one) => [`${one.task} ${one.volume}`, one])).values()];
  const isChanging = plan.steps.some(({ action }) => action === 'create' || action === 'update');
  if (!isChanging || uploads.reduce((sum, { bytes }) => sum + bytes, 0) < PLANNED_BYTES.ifShort) return plan;
  return await dryRun(uploads);
}

export function printSpace({ space }: DeployView): void {
  for (const line of describeSpacePlan(space)) note(line);
}
