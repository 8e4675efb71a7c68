import { writeFile } from 'node:fs/promises';
import { Argument, type Command, Option } from 'commander';
import { queryString } from '#client/query-string.ts';
import { clientAction, collect, examples, forEachName, formatOption, whole, wideOption } from '#terminal/command.ts';
import { type Column, note, print, printList, time } from '#terminal/output.ts';
import { AGE_OR_DATE, readsBounds } from '#terminal/point-in-time.ts';
import { LANGUAGE_NAMES } from './document.ts';
import { COMPARISONS, FILE_NAMES, STATUSES, TAR_NAMES } from './model.ts';
import { invalid, PHASE_DEFAULTS, type RunPage, type RunView } from './schemas.ts';
import { allowedImageCommands } from './cli/images.ts';
import { languagesCommand } from './cli/languages.ts';
import { describeRun, download, printRun, runPath, saveFiles, waitForRun, writeOutput } from './cli/results.ts';
import { readCases, readUpload } from './cli/uploads.ts';

type Options = Readonly<Record<string, string | undefined>>;

const WAIT_HELP = "print the program's output and exit with its code";
const LIMIT_FLAGS = [
  ['timeout', 'timeout <duration>', 'time limit'],
  ['cpuTime', 'cpu-time <duration>', 'CPU time limit, over all threads and processes'],
  ['memory', 'memory <size>', 'memory limit'],
  ['processes', 'pids-limit <number>', 'limit of processes and threads'],
  ['disk', 'disk <size>', 'size of the working directory'],
  ['output', 'output-limit <size>', 'limit of each output stream'],
] as const;

/** Adds a phase's limit flags, and returns a reader of that phase. */
function phaseOptions(command: Command, phase: keyof typeof PHASE_DEFAULTS): (options: Options) => object {
  const flags = LIMIT_FLAGS.map(([field, flag, help]) => {
    const option = new Option(
      `--${phase === 'compile' ? 'compile-' : ''}${flag}`,
      `${phase}: ${help} (default: ${field === 'cpuTime' ? 'none' : PHASE_DEFAULTS[phase][field]})`,
    );
    command.addOption(field === 'processes' ? option.argParser(whole(1, 1024)) : option);
    return [field, option.attributeName()] as const;
  });
  return (options) => ({
    command: options[phase] || undefined,
    ...Object.fromEntries(flags.map(([field, key]) => [field, options[key]])),
  });
}

function runCommand(code: Command): void {
  const command = code
    .command('run <source>')
    .description('compile and run a file, a directory or a zip')
    .addOption(
      new Option(
        '--language <name>',
        "use this preset's commands (default without --execute: by the file's extension)",
      ).choices(LANGUAGE_NAMES),
    )
    .option('--compile <command>', 'shell command that builds the program')
    .option('--execute <command>', 'shell command that runs it')
    .option('--stdin <file>', "the program's input; - for this command's own")
    .addOption(
      new Option('--cases <directory>', 'run once for each NAME.in, and compare the output with NAME.out').conflicts(
        'stdin',
      ),
    )
    .addOption(
      new Option(
        '--compare <rule>',
        'lines ignores white space at the ends of lines and of the output (default: lines)',
      ).choices(COMPARISONS),
    )
    .option('--output <pattern>', 'keep the files that match; repeatable', collect, [])
    .option('--data <zip>', 'zip or directory to unpack beside the program')
    .option('--image <image>', 'run in a container of this image instead of under bubblewrap')
    .option('--user <name>', 'label to search by (default: $USER)')
    .option('--wait', WAIT_HELP)
    .addOption(formatOption('table, or json'))
    .addHelpText(
      'after',
      examples(
        'task-org code run Main.java --cases tests/ --cpu-time 2s --wait',
        "task-org code run main.c --compile 'gcc main.c' --execute ./a.out --wait",
      ),
    );
  const execute = phaseOptions(command, 'execute');
  const compile = phaseOptions(command, 'compile');
  clientAction(command, async (client, source: string, options: Options) => {
    // The program must not find the expected outputs among its own files.
    const { cases, paths } = options.cases === undefined ? {} : await readCases(options.cases);
    const usesPreset = options.language !== undefined || !options.execute;
    const run = await client.json<RunView>('POST', '/v1/code', {
      source: await readUpload('source', source, paths),
      stdin: options.stdin && (await readUpload('stdin', options.stdin)),
      data: options.data && (await readUpload('data', options.data, paths)),
      language: options.language,
      cases,
      compare: options.compare,
      outputs: options.output?.length ? options.output : undefined,
      compile: options.compile || usesPreset ? compile(options) : undefined,
      execute: execute(options),
      image: options.image,
      user: options.user ?? process.env.USER,
    });
    if (run.tooLarge) note(`${run.id} is pending: ${run.message}`);
    if (options.wait) await waitForRun(client, run.id, options.format === 'json');
    else print(options.format === 'json' ? JSON.stringify(run) : run.id);
  });
}

const COLUMNS: readonly Column<RunView>[] = [
  { title: 'ID', value: (run) => run.id },
  { title: 'USER', priority: 'low', value: (run) => run.spec.user, width: 20 },
  { title: 'STATUS', priority: 'high', value: (run) => run.status },
  { title: 'MACHINE', value: (run) => run.node ?? '' },
  { title: 'SUBMITTED', priority: 'low', value: (run) => time(run.submittedAt) },
  { title: 'RESULT', value: describeRun, width: 72 },
];

const isoOf = (atMs: number | undefined): string | undefined =>
  atMs === undefined ? undefined : new Date(atMs).toISOString();

function searchCommand(code: Command): void {
  const command = wideOption(code.command('search'))
    .description('list runs by id, user, status and time')
    .option('--id <prefix>', 'start of the id')
    .option('--user <name>', 'only runs of this user')
    .addOption(new Option('--status <status>', 'only runs with this status').choices(STATUSES))
    .option('--since <time>', `submitted since ${AGE_OR_DATE}`)
    .option('--until <time>', 'submitted up to a time or age, written as for --since')
    .addOption(new Option('--order <order>', 'which come first').choices(['newest', 'oldest']).default('newest'))
    .option('--limit <number>', 'runs per page', whole(1, 500), 50)
    .option('--page <number>', 'page to show', whole(1), 1)
    .option('-q, --quiet', 'only ids')
    .addOption(formatOption('table, or json (one object a line)'))
    .addHelpText('after', examples('task-org code search --status run-failed --since 1h'));
  type Search = Partial<Record<'id' | 'user' | 'status' | 'order' | 'limit' | 'page' | 'format', string>> & {
    readonly since?: number;
    readonly until?: number;
  };
  clientAction(readsBounds(command), async (client, options: Search) => {
    const { id, user, status, order, limit, page } = options;
    const since = isoOf(options.since);
    const until = isoOf(options.until);
    const query = queryString({ id, user, status, since, until, order, limit, page });
    const found = await client.get<RunPage>(`/v1/code${query}`);
    printList(found, COLUMNS, (run) => run.id, options);
    if (found.pages > 1) note(`page ${found.page} of ${found.pages} (${found.total} runs); see --page`);
  });
}

export function codeCommands(program: Command): void {
  const code = program.command('code').description('compile and run programs in a sandbox');
  runCommand(code);
  languagesCommand(code);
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
    .argument('[path]', `one file of ${TAR_NAMES.join(', ')}, which are tars`)
    .option('-o, --output <path>', 'write to a file instead of standard output')
    .addOption(new Option('--dir <directory>', 'unpack a tar into this directory').conflicts('output'))
    .addHelpText(
      'after',
      examples(
        'task-org code download 3f9a stderr -o errors.txt',
        'task-org code download 3f9a outputs --dir results',
        'task-org code download 3f9a case-outputs large.stdout',
      ),
    );
  clientAction(save, async (client, id: string, file: string, path: string | undefined, { output, dir }: Options) => {
    if (dir !== undefined && (path !== undefined || !TAR_NAMES.some((name) => name === file)))
      throw invalid('--dir', `it unpacks all of ${TAR_NAMES.join(', ')}; use -o for one file`);
    const content = await download(client, id, file, path);
    if (dir !== undefined) return saveFiles(content, dir);
    if (output === undefined) await writeOutput(process.stdout, content);
    else await writeFile(output, content).catch((error: Error) => Promise.reject(invalid('--output', error.message)));
  });
  allowedImageCommands(code);
}
