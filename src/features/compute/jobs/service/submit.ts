import { createHash } from 'node:crypto';
import { TaskOrgError } from '#model/errors.ts';
import type { ApiContext } from '#services/api/context.ts';
import { addSchedule, submitJob } from '../core/commands.ts';
import { whyNever } from '../core/views.ts';
import { parseJobDocument } from '../document.ts';
import { nextFiring } from '../model/cron.ts';
import { lacksUpload } from '../model/files.ts';
import type { JobAccepted } from '../schemas.ts';
import { commit } from './api.ts';

export async function submitDocument(api: ApiContext, document: unknown, id: string | undefined): Promise<JobAccepted> {
  const requestId = id ?? Buffer.from(api.random.bytes(12)).toString('hex');
  const parsed = parseJobDocument(document, `job-${createHash('sha256').update(requestId).digest('hex').slice(0, 10)}`);
  if (!parsed.ok)
    throw new TaskOrgError('invalid_input', 'the job document is invalid', {
      details: parsed.issues,
      hint: 'nothing was submitted; correct the fields and submit again',
    });
  if (parsed.spec.files && lacksUpload(parsed.spec.files))
    throw new TaskOrgError(
      'invalid_input',
      'upload: is needed, because script, inputs and stdin name files of the client',
      {
        hint: 'use task-org job submit, or send the files to POST /v1/job-inputs first',
      },
    );
  const { timetable } = parsed;
  const tasks = parsed.spec.tasks.map((task) => ({ ...task, spec: api.admit(task.spec, { isTemplate: true }) }));
  const spec = { ...parsed.spec, tasks };
  for (const task of spec.tasks) await api.verify(task.spec);
  const what = `job ${spec.name}`;
  const nextAt = timetable ? nextFiring(timetable, api.clock.wall()) : null;
  if (timetable) {
    if (nextAt === null)
      throw new TaskOrgError('invalid_input', `schedule: '${timetable.cron}' matches no future time`);
    await commit(api, what, addSchedule, { spec, requestId, timetable, nextAt, lastJob: null, note: '' });
  } else {
    const tasks = await Promise.all(
      spec.tasks.map(async (task) => ({ ...task, spec: await api.images.resolve(task.spec) })),
    );
    await commit(api, what, submitJob, { spec: { ...spec, tasks }, requestId });
  }
  const warnings = parsed.warnings
    .map(({ path, message }) => `${path}: ${message}`)
    .concat(whyNever(api.driver.clusterView(), spec) ?? []);
  return { name: spec.name, jobs: timetable ? 0 : (spec.array?.count ?? 1), nextAt, warnings };
}
