import { posix } from 'node:path';
import type { Command } from 'commander';
import { ApiClient, resolveTarget } from '#client/api-client.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { printWarnings } from '#terminal/output.ts';

// In a project's folder, the name of a service stands for its task.

/** `TASK`, `TASK.SLOT`, `TASK:PATH` or `TASK=REPLICAS`. */
const NAMED = /^([a-zA-Z0-9][\w.-]*?)(\.\d+)?([:=].*)?$/s;
/** In these commands, the name of a container means the same in every folder. */
const PREFER_CONTAINERS = ['exec', 'logs', 'mount'];

/** Replaces the names in the command's arguments at `positions`, and in `--task`. A name that the cluster knows, also for removed data, stays. */
export async function resolveServiceNames(command: Command, positions: readonly number[]): Promise<void> {
  const client = new ApiClient(resolveTarget(command.optsWithGlobals()));
  const family = command.parent?.parent ? command.parent.name() : command.name();
  // The name of one service must not delete or replace the data of its whole group.
  const isAboutData = ['backup', 'volume'].includes(family) && !['mount', 'rm', 'import'].includes(command.name());
  const isUnknown = (route: string): Promise<boolean> =>
    client.get(route).then(
      () => false,
      (error: unknown) => hasCode(error, 'not_found'),
    );
  const specAt = async (route: string): Promise<TaskSpec | undefined> =>
    (await client.get<{ spec: TaskSpec }>(`/v1/tasks/${route}`).catch(() => undefined))?.spec;
  async function resolveName(text: string, needsPath: boolean): Promise<string> {
    const [, name = '', slot = '', rest = ''] = NAMED.exec(text) ?? [];
    if (name === '' || (needsPath && !rest.startsWith(':'))) return text;
    if (!(await isUnknown(`/v1/tasks/${name}`)) || !(await isUnknown(`/v1/volumes/${name}${slot}`))) return text;
    const { describeOtherFile, loadProject, localOptions, taskNameOf, unlessInvalid } = await loadProjectTools();
    const project = unlessInvalid(() => loadProject(localOptions({ file: [] })));
    if (project === undefined) return text;
    const other = await specAt(`${name}?containerName=true`);
    if (!project.allServices.has(name) || (other && PREFER_CONTAINERS.includes(command.name()))) {
      if (other?.service !== name || other.stack === project.name) return text;
      const problem = `${name} is a service of ${other.stack}, but this is the folder of ${project.name}`;
      if (['stop', 'start', 'restart'].includes(family))
        throw new TaskOrgError('refused', problem, { hint: `if you mean that one, call it ${other.name}` });
      printWarnings([problem]);
      return text;
    }
    const problem = await describeOtherFile(client, project);
    if (problem) printWarnings([problem]);
    const task = taskNameOf(project.name, name);
    const spec = isAboutData ? await specAt(task) : undefined;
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

function pathInOwner({ volumes }: TaskSpec, rest: string): string {
  const path = rest.slice(1);
  const [mount] = volumes.filter((one) => isWithin(path, one.path)).sort((a, b) => b.path.length - a.path.length);
  return mount ? `:${posix.join('volume', mount.name, mount.subPath ?? '')}${path.slice(mount.path.length)}` : rest;
}
