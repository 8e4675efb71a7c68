import { isIPv4 } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { type Command, InvalidArgumentError, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { formatTime } from '#model/dates.ts';
import { formatEndpoint } from '#model/endpoint.ts';
import { type FieldIssue, hasCode, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { readPorts } from '#model/task-document-ports.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { MAX_UPDATE_MS } from '#model/update-policy.ts';
import { schemeAt } from '#model/web-ports.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { age, type Column, type Listing, note, print, printError, printList } from '#terminal/output.ts';
import { describeSchedule, type ScheduleOptions, scheduleOf } from '#terminal/schedule-options.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import { checkTask, setsOfTask } from './check-task.ts';
import { readPoint } from '#features/applications/stack-history/cli.ts';
import { TEST_STACK_DEFAULTS, TEST_STACK_LIMITS, type DataChoice } from './model.ts';
import type { ChecksView, TestStackRequest, TestStackView, FailureLogView } from './schemas.ts';
import { describeCheck } from './core/text.ts';

const POLL_MS = 300;
/** The command tolerates a silent peer for this long, because the peer may be restarting. */
const SILENCE_MS = 60_000;
const EXIT_CODES = { passed: 0, failed: 1, 'not-tried': 3 } as const;
const INTERRUPTS = { SIGINT: 130, SIGTERM: 143, SIGHUP: 129 } as const;

interface Options extends ScheduleOptions {
  readonly at?: string;
  readonly backup?: string;
  readonly offsite?: true;
  readonly from?: string;
  readonly on?: string;
  readonly for?: number;
  readonly publish?: TestStackRequest['publish'];
  readonly detach?: true;
  readonly check?: true;
  readonly waitTimeout?: number;
  readonly status?: true;
  readonly logs?: true;
  readonly rm?: true;
  readonly format?: string;
}

const stackPath = (stack: string, rest: string): string => `/v1/stacks/${encodeURIComponent(stack)}/${rest}`;
const testStackPath = (name: string): string => `/v1/copies/${encodeURIComponent(name)}`;

function urlOf({ address, host, container }: TestStackView['ports'][number]): string {
  const scheme = schemeAt(container);
  const endpoint = formatEndpoint({ host: address, port: host });
  return scheme === undefined ? endpoint : `${scheme}://${endpoint}`;
}

const COLUMNS: readonly Column<TestStackView>[] = [
  { title: 'TEST STACK', value: ({ name }) => name },
  { title: 'FOR', value: ({ purpose }) => purpose },
  { title: 'DATA', value: ({ backups }) => (backups.length > 0 ? age(Math.min(...backups.map(({ at }) => at))) : '-') },
  { title: 'NODE', value: ({ node }) => node },
  { title: 'STATE', value: ({ state }) => state },
  { title: 'ENDS', value: ({ expiresAt, purpose }) => (purpose === 'look' ? formatTime(expiresAt) : '-') },
  { title: 'PORTS', value: ({ ports }) => ports.map(({ service, host }) => `${service} ${host}`).join(', ') },
];

/** Polls until `isDone`, and shows each new progress text once. An interrupt calls `undo`, and ends the program. */
async function follow<T>(
  read: () => Promise<T>,
  { isDone, progressOf, undo }: { isDone(view: T): boolean; progressOf(view: T): string; undo?(): Promise<unknown> },
): Promise<T> {
  const interrupted = (signal: keyof typeof INTERRUPTS): void => {
    note('removing the test stack');
    void undo?.()
      .catch(() => note('the peer does not answer; the test stack will end by itself'))
      .finally(() => process.exit(INTERRUPTS[signal]));
  };
  const shown = new Set<string>();
  for (const signal of undo ? Object.keys(INTERRUPTS) : []) process.once(signal, interrupted);
  try {
    for (let heardAt = Date.now(); ; await delay(POLL_MS)) {
      const view = await read().catch((cause: unknown) => {
        if (!hasCode(cause, 'unreachable', 'timeout', 'no_master') || Date.now() - heardAt > SILENCE_MS) throw cause;
      });
      if (view === undefined) continue;
      if (isDone(view)) return view;
      if (!shown.has(progressOf(view))) note(escapeLine(progressOf(view)));
      shown.add(progressOf(view));
      heardAt = Date.now();
    }
  } finally {
    for (const signal of Object.keys(INTERRUPTS)) process.off(signal, interrupted);
  }
}

async function choiceOf({ at, backup, offsite, from, on }: Options): Promise<DataChoice & { node?: string }> {
  const target = from ?? offsite;
  return {
    ...(at !== undefined && (await readPoint(at))),
    ...(backup !== undefined && { backups: backup.split(',') }),
    ...(target !== undefined && { offsite: target }),
    ...(on !== undefined && { node: on }),
  };
}

function printTestStack({ name, stack, node, state, problem, ports, startedOn, expiresAt }: TestStackView): void {
  const how = state === 'healthy' ? 'runs' : state === 'failed' ? 'has failed' : 'is starting';
  print(escapeLine(`${name}, a test stack of ${stack}, ${how} on ${node}${problem && ` (${problem})`}`));
  for (const port of ports) print(`  ${port.service}:${port.container}  ${urlOf(port)}`);
  const forwards = ports.flatMap(({ isLocal, address, host }) =>
    isLocal ? `-L ${host}:${formatEndpoint({ host: address, port: host })}` : [],
  );
  if (startedOn?.address && forwards.length > 0)
    note(
      escapeLine(
        `From any computer but ${startedOn.name}, open it in the web page, or first run: ssh ${forwards.join(' ')} ${startedOn.address}`,
      ),
    );
  if (ports.length === 0) note('It has no port. To open one, start a test stack with -p SERVICE:PORT.');
  note(`To look inside: task-org compose -p ${name} logs, exec or cp`);
  note(`It ends at ${formatTime(expiresAt)}, or with: task-org try --rm ${name}`);
}

async function look(client: ApiClient, stack: string, options: Options): Promise<void> {
  const { publish, waitTimeout = TEST_STACK_DEFAULTS.waitTimeoutMs / 1000 } = options;
  const body = { ...(await choiceOf(options)), publish, lifetimeMs: options.for && options.for * 1000 };
  let testStack = await client.json<TestStackView>('POST', stackPath(stack, 'copies'), body);
  for (const { set, at, target } of testStack.backups)
    note(`${set} starts from its ${target ? `snapshot at ${target}` : 'backup'} of ${formatTime(at)} (${age(at)}).`);
  for (const text of testStack.notes) note(escapeLine(`note: ${text}`));
  const [path, until] = [testStackPath(testStack.name), Date.now() + waitTimeout * 1000];
  if (!options.detach)
    testStack = await follow(() => client.get<TestStackView>(path), {
      isDone: ({ state }) => state !== 'starting' || Date.now() > until,
      progressOf: ({ problem }) => problem,
      undo: () => client.json('DELETE', path),
    });
  if (options.format === 'json') print(JSON.stringify(testStack));
  else printTestStack(testStack);
  if (!options.detach && testStack.state !== 'healthy') process.exitCode = 1;
}

async function check(client: ApiClient, stack: string, options: Options): Promise<void> {
  const path = stackPath(stack, 'checks');
  const body = { ...(await choiceOf(options)), waitTimeoutMs: options.waitTimeout && options.waitTimeout * 1000 };
  const times = scheduleOf(options);
  const sets = await setsOfTask(client, stack).catch(() => []);
  const { check: _check, on: _on, format: _format, ...others } = options;
  if (sets.length > 0 && Object.keys(others).length > 0)
    throw new TaskOrgError('invalid_input', `${stack} is a task, whose check takes only --on and --format`);
  if (times === 'off') return printChecks(await client.json<ChecksView>('DELETE', `${path}/schedule`), options);
  if (times !== undefined)
    return printChecks(await client.json<ChecksView>('PUT', `${path}/schedule`, { ...body, ...times }), options);
  // A script must not take an error for a failure of the backups.
  const alone = async (): Promise<void> => {
    process.exitCode = EXIT_CODES[(await checkTask(client, sets, options)) ? 'passed' : 'failed'];
  };
  await (sets.length > 0 ? alone() : checkNow(client, stack, body, options)).catch((error: unknown) => {
    printError(error);
    process.exitCode = EXIT_CODES['not-tried'];
  });
}

async function checkNow(client: ApiClient, stack: string, body: object, options: Options): Promise<void> {
  const path = stackPath(stack, 'checks');
  if (!options.detach)
    await follow(
      () =>
        client
          .get<ChecksView>(path)
          .catch(ignoreNotFound)
          .then((view) => view?.pending !== undefined),
      {
        isDone: (isBusy) => !isBusy,
        progressOf: () => 'waiting for the check that is under way',
      },
    );
  const begun = await client.json<ChecksView>('POST', path, body);
  if (options.detach) return printChecks(begun, options);
  const id = begun.pending?.id ?? begun.items[0]?.id;
  const { items } = await follow(() => client.get<ChecksView>(path), {
    isDone: ({ pending }) => pending?.id !== id,
    progressOf: ({ pending }) => pending?.progress ?? '',
    undo: () => client.json('DELETE', path),
  });
  const result = items.find((one) => one.id === id);
  if (result === undefined) throw new TaskOrgError('refused', `the check of stack ${stack} was cancelled`);
  for (const text of result.notes) note(escapeLine(`note: ${text}`));
  print(options.format === 'json' ? JSON.stringify(result) : escapeLine(describeCheck(stack, result)));
  if (result.service !== undefined)
    note(
      `${result.fault === 'data' ? 'All paths, and how to except one' : 'Its output'}: task-org try ${stack} --logs`,
    );
  process.exitCode = EXIT_CODES[result.outcome];
}

function printChecks(view: ChecksView, { format, status }: Options): void {
  const { stack, items, pending, schedule } = view;
  if (format === 'json') return print(JSON.stringify(view));
  if (pending !== undefined) print(escapeLine(`a check is under way: ${pending.progress}`));
  for (const one of status ? items : []) print(escapeLine(`${formatTime(one.at)}  ${describeCheck(stack, one)}`));
  if (status && items.length === 0) note(`no check of stack ${stack} has ended yet`);
  note(schedule === undefined ? 'no checks are scheduled' : escapeLine(`scheduled: ${describeSchedule(schedule)}`));
}

async function printLogs(client: ApiClient, stack: string, { format }: Options): Promise<void> {
  const { items } = await client.get<Listing<FailureLogView>>(stackPath(stack, 'checks/logs'));
  if (items.length === 0) throw new TaskOrgError('not_found', `no check or trial of stack ${stack} has failed`);
  for (const log of items) {
    const what = log.purpose === 'update' ? "update's trial" : 'check';
    print(format === 'json' ? JSON.stringify(log) : `The ${what} that failed at ${formatTime(log.at)}:\n${log.text}`);
  }
}

/** `name` is a test stack, or a stack whose test stacks are all ended. */
async function remove(client: ApiClient, name: string): Promise<void> {
  const { items } = await client.get<Listing<TestStackView>>('/v1/copies');
  const own = items
    .filter(({ stack, purpose }) => stack === name && purpose === 'look')
    .map((testStack) => testStack.name);
  for (const testStack of own.length > 0 ? own : [name]) {
    await client.json('DELETE', testStackPath(testStack));
    print(testStack);
  }
}

/** The project in the present folder, if there is one. */
async function projectHere(): Promise<string | undefined> {
  const { findProjectName, localOptions, unlessInvalid } = await loadProjectTools();
  return unlessInvalid(() => findProjectName(localOptions({ file: [] })));
}

async function run(client: ApiClient, given: string | undefined, options: Options): Promise<void> {
  const { format, ...flags } = options;
  if (given === undefined && Object.keys(flags).length === 0)
    return printList(
      await client.get<Listing<TestStackView>>('/v1/copies'),
      COLUMNS,
      (testStack) => testStack.name,
      format ? { format } : {},
    );
  const name = given ?? (await projectHere());
  if (!name)
    throw new TaskOrgError('invalid_input', 'expected the name of a stack', { hint: 'task-org compose ls lists them' });
  if (options.rm) return await remove(client, name);
  if (options.logs) return await printLogs(client, name, options);
  if (options.status) return printChecks(await client.get<ChecksView>(stackPath(name, 'checks')), options);
  await (options.check || scheduleOf(options) !== undefined ? check : look)(client, name, options);
}

function addPort(text: string, before: NonNullable<Options['publish']> = []): Options['publish'] {
  const [, service, mapping = ''] = /^([^:[]+):(.+)$/.exec(text) ?? [];
  const issues: FieldIssue[] = [];
  const ports = readPorts([mapping], 'docker', issues);
  if (service === undefined || isIPv4(service) || ports.some(({ protocol }) => protocol !== 'tcp'))
    throw new InvalidArgumentError('expected a service and a TCP port, such as web:3000 or web:0.0.0.0:8080:3000');
  if (issues[0] !== undefined) throw new InvalidArgumentError(issues[0].message);
  return [
    ...before,
    ...ports.map(({ container, host, hostIp }) => ({
      service,
      port: container,
      ...(host !== 0 && { host }),
      ...(hostIp && { hostIp }),
    })),
  ];
}

export function tryCommand(program: Command): void {
  const data = ['at', 'backup', 'offsite', 'from', 'on', 'waitTimeout', 'detach', 'timezone'];
  const starting = [...data, 'for', 'publish', 'check', 'schedule'];
  const option = (flags: string, help: string, ...conflicts: string[]) => new Option(flags, help).conflicts(conflicts);
  const command = program
    .command('try [stack]')
    .description(
      'run a stack on the data of a backup, as an isolated and temporary test stack; without arguments, list the test stacks',
    )
    .option(
      '--at <when>',
      'the last backups up to an age (2h), a time (local unless it has a zone), the end of a date, or yesterday (default: the newest)',
    )
    .addOption(option('--backup <ids>', 'these backups or branches, separated by commas', 'offsite', 'from'))
    .option('--offsite', "use off-site snapshots instead of the cluster's own backups")
    .option('--from <target>', 'the same, from this off-site target')
    .option('--on <node>', 'machine to use (default: one with room, away from the real stack)')
    .addOption(
      option('--for <duration>', 'how long the test stack lasts (default: 1h)', 'check', 'schedule').argParser(
        wholeSeconds(1, TEST_STACK_LIMITS.lifetimeMs / 1000),
      ),
    )
    .addOption(
      option(
        '-p, --publish <service:port>',
        'also open this port, as SERVICE:[[ADDRESS:][HOST_PORT]:]PORT (default address: 127.0.0.1)',
        'check',
        'schedule',
      ).argParser(addPort),
    )
    .option(
      '--wait-timeout <duration>',
      'how long the services may take to become healthy (default: 5m)',
      wholeSeconds(1, MAX_UPDATE_MS / 1000),
    )
    .option('-d, --detach', 'do not wait')
    .option('--check', 'prove the backups of a stack, or of one task: start it from them, and remove it again')
    .addOption(
      option(
        '--schedule <cron>',
        "check at these times, such as '0 3 * * 0'; off removes the schedule",
        'at',
        'backup',
        'detach',
      ),
    )
    .option('--timezone <zone>', 'of the schedule (default: UTC)')
    .addOption(option('--status', 'show the last checks and the schedule', ...starting, 'logs', 'rm'))
    .addOption(
      option('--logs', 'show the output of the last check that failed, and of the last trial', ...starting, 'rm'),
    )
    .addOption(option('--rm', 'end the test stack of this name, or all test stacks of this stack', ...starting))
    .addOption(formatOption('table, or json'))
    .addHelpText(
      'after',
      `
The services of a test stack reach each other and nothing else, and the real stack goes on.
--check fails if a service does not become healthy, if data that it uses is in no backup,
or if the command in its label task-org.check fails. It exits with 0 if it passed,
1 if it failed, and 3 if it could not be tried.
${examples(
  'task-org try shop --at yesterday',
  'task-org try shop --check',
  "task-org try shop --check --schedule '0 3 * * 0'",
  'task-org try db --check    # one task, alone',
  'task-org try --rm shop',
)}`,
    );
  clientAction(command, run);
}
