import { whyNotRunnable } from '#core/state/adoptions.ts';
import { definitionVersion, EDITED_MEANWHILE } from '#core/state/definition-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import { type ApiContext, expectOk } from '#services/api/context.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { Definition, EditRequest, EditView } from '#features/applications/rolling-updates/schemas.ts';
import { STACK_LIMITS, stacks } from '../model.ts';
import { StackParams as params } from '../schemas.ts';
import { deploy } from './deploy.ts';
import { findStack } from './lifecycle.ts';
import { type Author, authorOf } from './stored-files.ts';

// Edits of a stack's task documents, which any stack has, with or without stored files.

async function findEditable(api: ApiContext, name: string): Promise<TaskRecord[]> {
  expectOk(await api.driver.readCurrent(), `stack ${name}`);
  const tasks = findStack(api, name);
  const obstacle = whyNotRunnable(api.driver.peer.state(), name);
  if (obstacle !== undefined) throw new TaskOrgError('refused', obstacle);
  const holder = tasks.find(({ spec }) => spec.volumesOnly);
  if (holder !== undefined)
    throw new TaskOrgError('refused', `compose run is using the volumes of ${holder.spec.name}`, {
      hint: 'edit the stack once it has ended',
    });
  return tasks.filter(({ spec }) => !spec.oneOff);
}

/** Deploys only the tasks that the edit changes, so the others are neither started nor restarted. */
async function editStack(
  api: ApiContext,
  volumes: VolumeTransfers,
  name: string,
  { text, version, dryRun = false }: EditRequest,
  author: Author,
): Promise<EditView> {
  const { droppedVolumeWarnings, keepingImageVersion, readEdit, replacesReplicas } = await import(
    '#features/applications/rolling-updates/document.ts'
  );
  const tasks = await findEditable(api, name);
  if (definitionVersion(tasks) !== version) throw new TaskOrgError('refused', `stack ${name}: ${EDITED_MEANWHILE}`);
  const deployed = tasks.map(({ spec }) => spec);
  const all = await readEdit(api, text, deployed, { name, maxTasks: STACK_LIMITS.services });
  const edited = all.filter(({ before, fields }) => before === undefined || fields.length > 0);
  if (edited.length === 0 && all.length === deployed.length) return { changed: false, steps: [], warnings: [] };
  const request = {
    tasks: edited.map(({ document }) => document),
    untouched: all.filter((one) => !edited.includes(one)).map(({ spec }) => spec.name),
    removeOrphans: true,
    basis: version,
    source: stacks.get(api.driver.peer.state(), name)?.source ?? 'API',
    dryRun,
    revision: { author },
  };
  const result = await deploy({ ...api, images: keepingImageVersion(api) }, name, request, volumes);
  const stopped = tasks.filter(({ desired }) => desired === 'stopped').map(({ spec }) => spec.name);
  const steps = result.steps
    .filter(({ action }) => action !== 'unchanged')
    .map(({ task, action }) => {
      const one = edited.find(({ spec }) => spec.name === task);
      const isReplaced = action === 'restart' || (action === 'update' && one !== undefined && replacesReplicas(one));
      return { task, action, restarts: isReplaced && !stopped.includes(task), fields: one?.fields ?? [] };
    });
  const warnings = [
    ...(result.blocked === undefined ? [] : [result.blocked]),
    ...steps.flatMap(({ task, action }) =>
      action === 'update' && stopped.includes(task) ? `${task} is stopped; this edit starts it` : [],
    ),
    ...droppedVolumeWarnings(all),
    ...result.warnings,
  ];
  const { changed, missingGrants } = result;
  return { changed, steps, warnings, ...(missingGrants && { missingGrants }) };
}

export function definitionRoutes(app: Routes, api: ApiContext, volumes: VolumeTransfers): void {
  app.get(
    '/stacks/:name/definition',
    route('operator', "A stack's tasks as YAML to edit", Definition, { params }),
    async (request): Promise<Definition> => {
      const tasks = await findEditable(api, request.params.name);
      const { definitionText } = await import('#features/applications/rolling-updates/document.ts');
      const specs = tasks.map(({ spec }) => spec);
      return { text: await definitionText(api, specs), version: definitionVersion(tasks) };
    },
  );
  app.put(
    '/stacks/:name/definition',
    route('operator', 'Apply an edited definition, unless the stack has changed since it was read', EditView, {
      params,
      body: EditRequest,
    }),
    (request) => editStack(api, volumes, request.params.name, request.body, authorOf(request)),
  );
}
