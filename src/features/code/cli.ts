import { writeFile } from 'node:fs/promises';
import { Argument, type Command, Option } from 'commander';
import { clientAction, examples, forEachName, formatOption, whole } from '../../terminal/command.ts';
import { type Column, note, print, printList, time } from '../../terminal/output.ts';
import { FILE_NAMES, STATUSES } from './model.ts';
import { invalid, PHASE_DEFAULTS, type RunPage, type RunView } from './schemas.ts';
import { allowedImageCommands } from './cli/images.ts';
import { describePhase, download, printRun, runPath, waitForRun, writeOutput } from './cli/results.ts';
import { readUpload } from './cli/uploads.ts';

type Options = Readonly<Record<string, string | undefined>>;

const WAIT_HELP = "print the program's output and exit with its code";
const LIMIT_FLAGS = [
  ['timeout', 'timeout <duration>', 'time limit'],
  ['memory', 'memory <size>', 'memory limit'],
  ['processes', 'pids-limit <number>', 'limit of processes and threads'],
  ['disk', 'disk <size>', 'size of the working directory'],
  ['output', 'output-limit <size>', 'limit of each output stream'],
] as const;

/** Adds a phase's limit flags, and returns a reader of that phase. */
function phaseOptions(command: Command, phase: keyof typeof PHASE_DEFAULTS): (options: Options) => object | undefined {
  const flags = LIMIT_FLAGS.map(([field, flag, help]) => {
    const option = new Option(
      `--${phase === 'compile' ? 'compile-' : ''}${flag}`,
      `${phase}: ${help} (default: ${PHASE_DEFAULTS[phase][field]})`,
    );
    command.addOption(field === 'processes' ? option.argParser(whole(1, 1024)) : option);
    return [field, option.attributeName()] as const;
  });
  return (options) =>
    options[phase]
      ? { command: options[phase], ...Object.fromEntries(flags.map(([field, key]) => [field, options[key]])) }
      : undefined;
}

function runCommand(code: Command): void {
  const command = code
    .command('run <source>')
    .description('compile and run a file, a directory or a zip')
    .option('--compile <command>', 'shell command that builds the program')
    .requiredOption('--execute <command>', 'shell command that runs it')
    .option('--stdin <file>', "the program's input; - for this command's own")
    .option('--data <zip>', 'zip or directory to unpack beside the program')
    .option('--image <image>', 'run in a container of this image instead of under bubblewrap')
    .option('--user <name>', 'label to search by (default: $USER)')
    .option('--wait', WAIT_HELP)
    .addOption(formatOption('table, or json'))
    .addHelpText('after', examples("task-org code run main.c --compile 'gcc main.c' --execute ./a.out --wait"));
  const execute = phaseOptions(command, 'execute');
  const compile = phaseOptions(command, 'compile');
  clientAction(command, async (client, source: string, options: Options) => {
    const run = await client.json<RunView>('POST', '/v1/code', {
      source: await readUpload('source', source),
      stdin: options.stdin && (await readUpload('stdin', options.stdin)),
      data: options.data && (await readUpload('data', options.data)),
      compile: compile(options),
      execute: execute(options),
      image: options.image,
      user: options.user ?? process.env.USER,
    });
    if (run.message.startsWith('no machine')) note(`${run.id} is pending: ${run.message}`);
    if (options.wait) await waitForRun(client, run.id, options.format === 'json');
    else print(options.format === 'json' ? JSON.stringify(run) : run.id);
  });
}

const COLUMNS: readonly Column<RunView>[] = [
  { title: 'ID', value: (run) => run.id },
  { title: 'USER', value: (run) => run.spec.user, width: 20 },
  { title: 'STATUS', value: (run) => run.status },
  { title: 'MACHINE', value: (run) => run.node ?? '' },
  { title: 'SUBMITTED', value: (run) => time(run.submittedAt) },
  { title: 'RESULT', value: (run) => describePhase(run.execute ?? run.compile) || run.message, width: 72 },
];

function searchCommand(code: Command): void {
  const command = code
    .command('search')
    .description('list runs by id, user, status and time')
    .option('--id <prefix>', 'start of the id')
    .option('--user <name>', 'only runs of this user')
    .addOption(new Option('--status <status>', 'only runs with this status').choices(STATUSES))
    .option('--since <time>', 'submitted since an ISO 8601 time, or an age such as 10m')
    .option('--until <time>', 'submitted up to a time or age')
    .addOption(new Option('--order <order>', 'which come first').choices(['newest', 'oldest']).default('newest'))
    .option('--limit <number>', 'runs per page', whole(1, 500), 50)
    .option('--page <number>', 'page to show', whole(1), 1)
    .option('-q, --quiet', 'only ids')
    .addOption(formatOption('table, or json (one object a line)'))
    .addHelpText('after', examples('task-org code search --status run-failed --since 1h'));
  clientAction(command, async (client, options: Options) => {
    const query = new URLSearchParams();
    for (const key of ['id', 'user', 'status', 'since', 'until', 'order', 'limit', 'page'])
      if (options[key] !== undefined) query.set(key, options[key]);
    const found = await client.get<RunPage>(`/v1/code?${query}`);
    printList(found, COLUMNS, (run) => run.id, options);
    if (found.pages > 1) note(`page ${found.page} of ${found.pages} (${found.total} runs); see --page`);
  });
}

export function codeCommands(program: Command): void {
  const code = program.command('code').description('compile and run programs in a sandbox');
  runCommand(code);
  searchCommand(code);

  const get = code
    .command('get <id>')
    .description('show the status and result of a run')
    .option('--wait', WAIT_HELP)
    .addOption(formatOption('table, or json'))
    .addHelpText('after', examples('task-org code get 3f9a'));
  clientAction(get, async (client, id: string, { wait, format }: Options) => {
    if (wait) return waitForRun(client, id, format === 'json');
    const run = await client.get<RunView>(runPath(id));
    return format === 'json' ? print(JSON.stringify(run)) : printRun(run);
  });

  const cancel = code
    .command('cancel <id...>')
    .description('cancel runs')
    .addHelpText('after', examples('task-org code cancel 3f9a'));
  clientAction(cancel, (client, ids: string[]) =>
    forEachName(ids, async (id) => {
      print((await client.json<RunView>('POST', `${runPath(id)}/cancel`)).id);
    }),
  );

  const save = code
    .command('download <id>')
    .description('download an input or output of a run')
    .addArgument(new Argument('[file]', 'which file').choices(FILE_NAMES).default('stdout'))
    .option('-o, --output <path>', 'write to a file instead of standard output')
    .addHelpText('after', examples('task-org code download 3f9a stderr -o errors.txt'));
  clientAction(save, async (client, id: string, file: string, { output }: Options) => {
    const content = await download(client, id, file);
    if (output === undefined) await writeOutput(process.stdout, content);
    else await writeFile(output, content).catch((error: Error) => Promise.reject(invalid('--output', error.message)));
  });
  allowedImageCommands(code);
}
