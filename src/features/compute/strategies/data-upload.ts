import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { OnProgress } from '#model/progress.ts';
import { checkValue } from '#model/schema-check.ts';
import { deliverMounts, prepareMounts } from '#features/data/project-volumes/client.ts';
import { Name } from './model/documents.ts';
import { dataProject } from './model/records.ts';
import type { DataRequest } from './schemas.ts';

/** Paths on this machine. */
export interface DataFiles {
  readonly deploy?: string | undefined;
  readonly serve?: string | undefined;
  readonly progress?: OnProgress;
}

/** Uploads what the cluster lacks, like the read-only binds of a Compose project. */
export async function uploadData(
  client: ApiClient,
  architecture: string,
  set: string,
  files: DataFiles,
): Promise<DataRequest> {
  const [issue] = checkValue(Name, set);
  if (issue !== undefined) throw new TaskOrgError('invalid_input', `data set: ${issue.message}`);
  const sources = (['deploy', 'serve'] as const).flatMap((phase) => {
    const path = files[phase];
    if (path === undefined) return [];
    if (path !== '' && existsSync(path)) return { phase, source: resolve(path) };
    throw new TaskOrgError('invalid_input', `${phase}: there is no file or directory '${path}'`);
  });
  const seeds: DataRequest = {};
  for (const { phase, source } of sources) {
    const mounts = [{ type: 'bind' as const, source, target: '/data', readOnly: true }];
    const project = { name: dataProject(architecture, set, phase), directory: source };
    const plan = await prepareMounts(project, [{ name: phase, taskName: phase, replicas: 1, mounts }]);
    await deliverMounts(client, plan, files.progress && { progress: files.progress });
    seeds[phase] = plan.holdings[0]?.seed ?? '';
  }
  return seeds;
}
