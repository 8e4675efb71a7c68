import type { Change } from '#core/state/types.ts';
import { defineRecord } from '#core/state/descriptors.ts';
import { type Refusal, refused } from '#core/state/results.ts';
import { UploadRecord } from '../model/files.ts';
import type { JobSpec } from '../model.ts';

/** The job-files feature adds and prunes these. Submissions check them in log order, so no job names a pruned upload. */
export const uploads = defineRecord({ prefix: 'job-upload', schema: UploadRecord });

/** Ties the upload's lifetime to the jobs that use it. Call it after all other checks, because it changes the record. */
export function useUpload(c: Change, { files }: JobSpec): Refusal | undefined {
  if (files?.upload === undefined) return undefined;
  const upload = uploads.get(c.state, files.upload);
  if (upload === undefined)
    return refused('not_found', 'its inputs are not in the cluster; submit it with its files again');
  if (upload.keptUntil > 0) uploads.put(c, files.upload, { ...upload, keptUntil: 0 });
  return undefined;
}
