import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode } from '#model/errors.ts';
import { hasContainerName } from '#model/container-name.ts';
import type { TaskDetail } from '#services/api/schemas.ts';
import { clientAction, collect, whole } from '#terminal/command.ts';
import { type ExecFlags, execInTask } from '#terminal/exec.ts';
import { flushOrWarn } from '#terminal/flush-folders.ts';
import { findProjectName, type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { ServiceView } from '../schemas.ts';
import { fetchServices, loadOptions, unlessInvalid } from './project.ts';
import { runningReplicas } from './replicas.ts';

export function execCommand(compose: Command): void {
  const command = compose
    .command('exec <service> <command...>')
    .description('run a command in a running service, given by its name or its container_name')
    .passThroughOptions()
    .option('-d, --detach', 'run it in the background')
    .option('-i, --interactive', 'keep standard input open', true)
    .option('-t, --tty', 'allocate a terminal, if this is one', true)
    .option('-T, --no-tty', 'do not allocate a terminal')
    .option('-e, --env <NAME[=VALUE]>', 'environment variable', collect, [])
    .option('-u, --user <user>', 'as this user')
    .option('-w, --workdir <dir>', 'in this directory')
    .option('--index <n>', 'which replica, from 1; by default the first that runs', whole(0));
  clientAction(command, async (client, service: string, words: string[], flags: ExecFlags & { index?: number }) => {
    const [{ task, slot }] = runningReplicas(
      await findService(client, await loadOptions(compose), service),
      flags.index,
    );
    await execInTask(client, task.id, words, { ...flags, envFile: [], slot });
    await flushOrWarn(client, { task: task.id });
  });
}

async function findService(client: ApiClient, options: LoadOptions, name: string): Promise<ServiceView[]> {
  const stack = findProjectName(options);
  try {
    return await fetchServices(client, stack, [name]);
  } catch (error) {
    if (!hasCode(error, 'not_found')) throw error;
    // Only the files know the container_name of a service that is on no network of its own.
    const inFiles = unlessInvalid(() => loadProject(options).allServices) ?? [];
    const [declared] = [...inFiles].find(([, one]) => one.container_name === name) ?? [];
    if (declared !== undefined) return await fetchServices(client, stack, [declared]);
    const found: ServiceView[] = [];
    for (const task of await fetchServices(client, stack, [])) {
      const { spec } = await client.get<TaskDetail>(`/v1/tasks/${task.id}`);
      if (hasContainerName(spec as Parameters<typeof hasContainerName>[0], name)) found.push(task);
    }
    if (found.length !== 1) throw error;
    return found;
  }
}
