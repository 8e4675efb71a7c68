import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { print, printWarnings } from '#terminal/output.ts';
import type { LimitsView } from '../schemas.ts';

const NEWER_IMAGES =
  "For newer images, run task-org compose update in the project's folder; task-org outdated lists them.";

export function updateCommand(program: Command): void {
  const command = program
    .command('update <task...>')
    .description('change the cores and memory of tasks without restarting them')
    .option('--cpus <cores>', 'a whole number pins that many cores; a fraction is a quota')
    .option('--cpuset-cpus <list>', 'exactly these cores, such as 0-2,5')
    .option('-m, --memory <size>', 'memory limit')
    .addHelpText('after', `\n${NEWER_IMAGES}\n${examples('task-org update db --cpuset-cpus 2-3 --memory 2g')}`);
  clientAction(
    command,
    async (client, tasks: string[], { cpus, cpusetCpus, memory }: Record<string, string | undefined>) => {
      if ((cpus ?? cpusetCpus ?? memory) === undefined)
        throw new TaskOrgError('invalid_input', 'update changes limits, and needs --cpus, --cpuset-cpus or --memory', {
          hint: NEWER_IMAGES,
        });
      for (const task of tasks) {
        const { name, warnings } = await client.json<LimitsView>(
          'PUT',
          `/v1/tasks/${encodeURIComponent(task)}/limits`,
          { cpus, cpuset: cpusetCpus, memory },
        );
        print(name);
        printWarnings(warnings);
        if (warnings.length > 0) process.exitCode = 1;
      }
    },
  );
}
