import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { shortList } from '#model/short-list.ts';
import { confirm } from '#terminal/confirm.ts';
import { warnAndAsk } from '#terminal/history-loss.ts';
import { note, printWarnings } from '#terminal/output.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import type { DeployView } from '#features/applications/compose/schemas.ts';
import type { UpdateRequest, UpdateView } from '../model.ts';

const NAMES_SHOWN = 10;

export interface FileOptions {
  readonly dryRun?: boolean;
  readonly build?: boolean;
  readonly deleteFiles?: boolean;
  readonly useProject?: readonly string[];
  readonly useCluster?: readonly string[];
  readonly yes?: boolean;
}

/** Begins an update with the files of the project's folder. The answer has no update after a dry run, or if no container changes. */
export async function updateFiles(
  client: ApiClient,
  compose: Command,
  flags: FileOptions,
  update: UpdateRequest,
): Promise<DeployView & { readonly update?: UpdateView }> {
  const tools = await loadProjectTools();
  const options = await tools.loadOptions(compose);
  const edit = await tools.prepareEdit(client, options, flags);
  const { project, plan, files, leftData } = edit;
  await tools.guardOtherStack(client, project, flags);
  const checkEdit = files && tools.editCheck(client, project.name, options, files, flags);
  for (const warning of [...project.diagnostics.warnings, ...leftData]) printWarnings([warning]);
  await checkEdit?.();
  const lost = files ? await tools.lostValues(client, project, files) : [];
  if (lost.length > 0)
    printWarnings([
      `the cluster has ${shortList(lost, NAMES_SHOWN)}, which this folder lacks, and the update would drop those values`,
      `to get them: task-org compose -p ${project.name} checkout DIR`,
    ]);
  const refusal = (reason: string, hint?: string): TaskOrgError =>
    new TaskOrgError('refused', `stack ${project.name} was not changed: ${reason}`, hint === undefined ? {} : { hint });
  const [withheld] = edit.binds.view.filter((bind) => bind.withheld);
  if (withheld !== undefined) throw refusal(`the files of ${withheld.path} would not be delivered`);
  if (plan.blocked !== undefined) throw refusal(plan.blocked);
  if (plan.irreversible !== undefined)
    throw refusal(
      `${plan.irreversible}, which an update cannot undo`,
      'deploy that part of the edit by itself with task-org up',
    );
  if (flags.dryRun) return plan;
  await warnAndAsk(plan.endsHistory ?? [], 'Update, and give up that history?', flags.yes);
  if (lost.length > 0) await confirm('Update without those values?', flags.yes);
  if (leftData.length > 0) await confirm('Update without that data?', flags.yes);
  const needs = plan.steps.filter(({ service }) => project.services.has(service));
  // The update pulls what is missing, and leaves the images of unchanged tags as they are.
  const builds = { ...project, services: new Map([...project.services].filter(([, { build }]) => build)) };
  const { built } = await tools.provideImages(client, builds, needs, { ...flags, pull: 'missing' });
  // A build may have taken minutes.
  const kept = edit.request.project && { ...edit.request.project, edit: await checkEdit?.() };
  await edit.upload(note);
  return await edit.send({ project: kept, followTags: built, update, mayLeaveData: edit.request.mayLeaveData });
}
