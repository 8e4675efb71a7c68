import { posix } from 'node:path';
import type { Command } from 'commander';
import { ApiClient, resolveTarget } from '../client/api-client.ts';
import { loadProjectTools } from '../features/compose/client.ts';
import { hasCode } from '../model/errors.ts';
import { isWithin } from '../model/host-access.ts';
import type { TaskSpec } from '../model/task-spec.ts';

// In a project's folder, the name of a service stands for its task.

/** `TASK`, `TASK.SLOT`, `TASK:PATH` or `TASK=REPLICAS`. */
const NAMED = /^([a-zA-Z0-9][\w.-]*?)(\.\d+)?([:=].*)?$/s;

/** Replaces the names in the command's arguments at `positions`, and in `--task`. A name that the cluster knows, also for removed data, stays. */
export async function resolveServiceNames(command: Command, positions: readonly number[]): Promise<void> {
  const client = new ApiClient(resolveTarget(command.optsWithGlobals()));
  const family = command.parent?.parent ? command.parent.name() : command.name();
  // The name of one service must not delete or replace the data of its whole group.
  const isAboutData =
    ['backup', 'volume', 'drill'].includes(family) && !['mount', 'rm', 'import'].includes(command.name());
  const isUnknown = (route: string): Promise<boolean> =>
    client.get(route).then(
      () => false,
      // Several projects may have a service of that name.
      (error: unknown) => hasCode(error, 'not_found', 'invalid_input'),
    );
  async function resolveName(text: string, needsPath: boolean): Promise<string> {
    const [, name = '', slot = '', rest = ''] = NAMED.exec(text) ?? [];
    if (name === '' || (needsPath && !rest.startsWith(':'))) return text;
    const query = ['exec', 'logs', 'mount'].includes(command.name()) ? '?containerName=true' : '';
    if (!(await isUnknown(`/v1/tasks/${name}${query}`)) || !(await isUnknown(`/v1/volumes/${name}${slot}`)))
      return text;
    const task = await taskOfService(name);
    if (task === undefined) return text;
    const { spec } =
      (isAboutData && (await client.get<{ spec: TaskSpec }>(`/v1/tasks/${task}`).catch(() => undefined))) || {};
    // The owner of its group has its data.
    return spec?.group === undefined ? `${task}${slot}${rest}` : `${spec.group}${pathInOwner(spec, rest)}`;
  }
  const { task: option } = command.opts<{ task?: string }>();
  if (option !== undefined) command.setOptionValue('task', await resolveName(option, false));
  for (const i of positions) {
    const value: string | string[] | undefined = command.processedArgs[i];
    const needsPath = !command.registeredArguments[i]?.name().startsWith('task');
    if (typeof value === 'string') command.processedArgs[i] = await resolveName(value, needsPath);
    else if (value) command.processedArgs[i] = await Promise.all(value.map((one) => resolveName(one, needsPath)));
  }
}

async function taskOfService(service: string): Promise<string | undefined> {
  const { loadProject, localOptions, taskNameOf, unlessInvalid } = await loadProjectTools();
  const project = unlessInvalid(() => loadProject(localOptions({ file: [] })));
  return project?.allServices.has(service) ? taskNameOf(project.name, service) : undefined;
}

function pathInOwner({ volumes }: TaskSpec, rest: string): string {
  const path = rest.slice(1);
  const [mount] = volumes.filter((one) => isWithin(path, one.path)).sort((a, b) => b.path.length - a.path.length);
  return mount ? `:${posix.join('volume', mount.name, mount.subPath ?? '')}${path.slice(mount.path.length)}` : rest;
}
