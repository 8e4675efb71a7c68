import { whyFoldersStay } from '#core/state/groups.ts';
import type { TaskRecord } from '#model/records.ts';
import { isReproducible, ownMounts } from '#model/task-mounts.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { removeWithData } from '#services/api/move-to-trash.ts';
import type { TrashRef } from '#services/api/schemas-trash.ts';
import { stopInOrder } from '#services/api/stop-task.ts';
import { anonymousVolume } from '#features/data/project-volumes/document.ts';
import { TaskOrgError } from '#model/errors.ts';
import { deploymentCommands } from '../core/commands.ts';
import { isHolder, isStopped, stopWaves } from '../core/start-plan.ts';
import { stacks } from '../model.ts';
import type { RemoveRequest, StackRemoval } from './lifecycle-schemas.ts';
import { chooseServices } from './lifecycle.ts';
import { stopInWaves } from './service-orders.ts';

const READ_BACKUP_MS = 30_000;

/** Names of the parts in a task's newest backup. */
export type PartsOf = (task: string, signal: AbortSignal) => Promise<readonly string[]>;

/** `compose rm`. A group's owner goes with its last member. */
export async function removeServices(
  api: ApiContext,
  name: string,
  request: RemoveRequest & { readonly timeout?: number | undefined },
  partsOf: PartsOf,
): Promise<StackRemoval> {
  const { all, chosen } = chooseServices(api, name, request.services);
  const services = chosen.filter((task) => !isHolder(all, task) && (request.stop === true || isStopped(task)));
  if (services.length === 0) return { tasks: [] };
  const others = [...api.driver.peer.state().tasks.values()].filter((task) => !services.includes(task));
  const owners = all.filter((task) => isHolder(all, task) && !others.some(({ spec }) => spec.group === task.spec.name));
  const removed = [...services, ...owners];
  const isInUse = whyFoldersStay(api.driver.peer.state(), removed);
  if (isInUse !== undefined) throw new TaskOrgError('refused', isInUse);
  await stopInWaves(api, stopWaves(removed), request.timeout);
  const warnings: string[] = [];
  for (const task of removed) warnings.push(...(await stopInOrder(api, { ...task, desired: 'stopped' }, true)));
  const meta = metaOf(api);
  const shares = await Promise.all(services.map((task) => request.volumes && anonymousShare(name, task, partsOf)));
  const trash: TrashRef[] = [];
  for (const [i, task] of services.entries()) {
    const entry = shares[i] === 'all' && (await removeWithData(api, { ...task, desired: 'stopped' })).trash;
    if (entry) trash.push(entry);
    if (shares[i] === 'some')
      warnings.push(
        `the anonymous volumes of ${task.spec.service} stay, because other data or replicas may share their backups; down -v deletes them`,
      );
  }
  const id = Buffer.from(api.random.bytes(16)).toString('base64url');
  const source = stacks.get(api.driver.peer.state(), name)?.source ?? '';
  const remove = removed.map(({ spec }) => spec.name);
  for (const command of deploymentCommands(meta, { name, id, source, specs: [], remove }))
    await commitAndApply(api, `stack ${name}`, command);
  return {
    tasks: services.map(({ spec }) => spec.name),
    warnings,
    ...(trash.length > 0 && { trash }),
    ...(shares.includes('some') && { isIncomplete: true }),
  };
}

/** Whether its data is in anonymous volumes only. Its backups may also hold volumes that it no longer mounts. */
async function anonymousShare(
  stack: string,
  { spec, imageVolumes = [] }: TaskRecord,
  partsOf: PartsOf,
): Promise<'none' | 'some' | 'all'> {
  const isAnonymous = ({ name, path }: (typeof spec.volumes)[number]): boolean =>
    name === anonymousVolume(stack, spec.service ?? '', path);
  const anonymous = [...imageVolumes, ...spec.volumes.filter(isAnonymous)];
  if (anonymous.length === 0) return 'none';
  if (spec.group !== undefined || spec.replicas > 1) return 'some';
  const disposable = [...anonymous, ...spec.volumes.filter(isReproducible)].map(({ name }) => `volume/${name}`);
  const stored = await partsOf(spec.name, AbortSignal.timeout(READ_BACKUP_MS));
  const parts = [...ownMounts(spec).map(({ name }) => `volume/${name}`), ...stored];
  return parts.every((part) => disposable.includes(part)) ? 'all' : 'some';
}
