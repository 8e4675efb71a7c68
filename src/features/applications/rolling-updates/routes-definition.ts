import { lostWithSpecs } from '#core/backup/history-loss.ts';
import { definitionVersion, EDITED_MEANWHILE } from '#core/state/definition-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import { socketWarnings } from '#model/task-socket-view.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf } from '#services/api/context.ts';
import { route, type Routes, TaskParam } from '#services/api/openapi.ts';
import { findTask } from '#services/api/views.ts';
import { hiddenVolumeWarnings } from '#services/api/volume-warnings.ts';
import { Definition, EditRequest, EditView } from './schemas.ts';

async function findEditable({ driver }: ApiContext, name: string): Promise<TaskRecord> {
  expectOk(await driver.readCurrent(), `task ${name}`);
  const task = findTask(driver.peer, name);
  const { stack, job } = task.spec;
  if (stack !== undefined)
    throw new TaskOrgError('refused', `${task.spec.name} belongs to the stack ${stack}`, { hint: 'edit the stack' });
  if (job !== undefined)
    throw new TaskOrgError('refused', `${task.spec.name} belongs to the job ${job}`, { hint: 'submit a new job' });
  return task;
}

async function editTask(api: ApiContext, name: string, { text, version, dryRun }: EditRequest): Promise<EditView> {
  const { droppedVolumeWarnings, keepingImageVersion, readEdit, replacesReplicas } = await import('./document.ts');
  const task = await findEditable(api, name);
  const what = `task ${task.spec.name}`;
  if (definitionVersion([task]) !== version) throw new TaskOrgError('refused', `${what}: ${EDITED_MEANWHILE}`);
  const [edited] = await readEdit(api, text, [task.spec]);
  if (!edited?.fields.length) return { changed: false, steps: [], warnings: [] };
  const spec = await keepingImageVersion(api).resolve(api.admit(edited.spec), task.spec);
  await api.verify(spec);
  if (spec.name !== task.spec.name && (spec.backup ?? task.spec.backup))
    throw new TaskOrgError('refused', `name: the data of ${what} is kept by its name, which cannot change`);
  const warnings = [
    ...droppedVolumeWarnings([edited]),
    ...hiddenVolumeWarnings(task, spec),
    ...api.views.warnings(spec),
    ...socketWarnings(spec),
    ...lostWithSpecs(api.driver.peer.state(), [spec], api.clock.wall()),
  ];
  const meta = metaOf(api);
  if (!dryRun) await commitAndApply(api, what, { type: 'task.update', ...meta, taskId: task.id, spec, basis: version });
  const restarts = task.desired === 'running' && replacesReplicas(edited);
  return {
    changed: !dryRun,
    steps: [{ task: spec.name, action: 'update', restarts, fields: edited.fields }],
    warnings,
  };
}

export function definitionRoutes(app: Routes, api: ApiContext): void {
  // The text has the environment's values, which viewers may not see.
  app.get(
    '/tasks/:task/definition',
    route('operator', 'A task as YAML to edit', Definition, { params: TaskParam }),
    async ({ params }): Promise<Definition> => {
      const task = await findEditable(api, params.task);
      const { definitionText } = await import('./document.ts');
      return { text: await definitionText(api, [task.spec]), version: definitionVersion([task]) };
    },
  );
  app.put(
    '/tasks/:task/definition',
    route('operator', 'Apply an edited definition, unless the task has changed since it was read', EditView, {
      params: TaskParam,
      body: EditRequest,
    }),
    ({ params, body }) => editTask(api, params.task, body),
  );
}
