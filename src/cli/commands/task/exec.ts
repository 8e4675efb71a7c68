import type { Command } from 'commander';
import { clientAction, collect, examples, whole } from '#terminal/command.ts';
import { type ExecFlags, execInTask } from '#terminal/exec.ts';
import { flushOrWarn } from '#terminal/flush-folders.ts';

export function execCommand(program: Command): void {
  const command = program
    .command('exec')
    .description('run a command inside a running task')
    .argument('<task>')
    .argument('<command...>')
    .passThroughOptions()
    .option('-d, --detach', 'run it in the background')
    .option('-i, --interactive', 'keep standard input open')
    .option('-t, --tty', 'allocate a terminal')
    .option('-e, --env <NAME[=VALUE]>', 'environment variable; NAME alone passes on your own value', collect, [])
    .option('--env-file <file>', 'read environment variables from a file', collect, [])
    .option('-u, --user <user>', 'as this user')
    .option('-w, --workdir <dir>', 'in this directory')
    .option('--slot <n>', 'which replica', whole(0), 0);
  command.addHelpText('after', examples('task-org exec -it web sh', 'task-org exec db redis-cli ping'));
  clientAction(command, async (client, task: string, words: string[], flags: ExecFlags) => {
    await execInTask(client, task, words, flags);
    await flushOrWarn(client, { task });
  });
}
