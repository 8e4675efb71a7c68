import { randomBytes } from 'node:crypto';
import type { ApiClient } from '#client/api-client.ts';
import type { OnProgress } from '#model/progress.ts';
import { deliverMounts, deployedTasksOf } from '#features/data/project-volumes/client.ts';
import { findProjectName, type LoadOptions, servicesToUpdate } from '../loader/load-project.ts';
import type { DeployView } from '../schemas.ts';
import { planBinds } from './bind-plan.ts';
import { stackRoute } from './project.ts';
import { whileNoMaster } from './retry.ts';
import type { UpFlags } from './up-flags.ts';
import { prepare } from './up-prepare.ts';

/** Reads a project for an update with new files, and compares it with the cluster. Nothing changes before `upload`. */
export async function prepareEdit(client: ApiClient, options: LoadOptions, given: UpFlags) {
  const flags = { ...given, isEdit: true, removeOrphans: true };
  const name = findProjectName(options);
  const named = servicesToUpdate(options, await whileNoMaster(() => deployedTasksOf(client, name)));
  const prepared = await whileNoMaster(() => prepare(client, options, named, flags));
  const binds = await planBinds(client, prepared.mountPlan, flags);
  const { recreate: _, tasks, ...rest } = prepared.request;
  const request = { ...rest, tasks: tasks.map(binds.withKeptSeeds) };
  const route = `${stackRoute(name)}/updates/tasks?id=${randomBytes(16).toString('base64url')}`;
  const send = <T extends DeployView>(fields: object): Promise<T> =>
    whileNoMaster(() => client.json<T>('PUT', route, { ...request, ...fields }));
  const plan = await send({ project: undefined, dryRun: true });
  const leftData = (plan.leftData ?? []).map(({ message }) => message);
  return {
    ...prepared,
    request: { ...request, ...(leftData.length > 0 && { mayLeaveData: true }) },
    plan,
    binds,
    /** The data that a service would start without. The caller must get the owner's consent before it sends `request`. */
    leftData,
    send,
    upload: async (progress: OnProgress): Promise<void> => {
      await whileNoMaster(() => deliverMounts(client, binds.delivered, { progress, movesVolumes: false }));
      await binds.record();
      // Git's checkout is temporary.
      await binds.recordHomes(options.bindSources === undefined);
    },
  };
}
