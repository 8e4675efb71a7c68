import { setTimeout as delay } from 'node:timers/promises';
import { type Command, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { formatDuration } from '#model/human-units.ts';
import { shortImageId } from '#model/image-reference.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { MAX_UPDATE_MS } from '#model/update-policy.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { clientAction, collect, examples, formatOption } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { type Listing, note, print, printTable, printWarnings } from '#terminal/output.ts';
import { noteCost } from '#terminal/replaced-data.ts';
import { describeSchedule, type ScheduleOptions, scheduleOf } from '#terminal/schedule-options.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import type { FileOptions } from './cli/files.ts';
import { isUnderWay, MAX_MIN_AGE_MS, UPDATE_DEFAULTS, type UpdatesView, type UpdateView } from './model.ts';
import { verifyOption } from '#terminal/verify-option.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';

const POLL_MS = 300;
/** The command tolerates a silent peer for this long, because the peer may be restarting. */
const SILENCE_MS = 60_000;

const TRIAL_WORDS = { passed: 'trial passed', failed: 'trial failed', 'not-tried': 'could not be tried' } as const;

interface Options extends ScheduleOptions, FileOptions {
  readonly files?: boolean;
  readonly monitor: number;
  readonly waitTimeout: number;
  readonly window?: number;
  readonly minAge?: number;
  readonly try?: boolean;
  readonly retry?: boolean;
  readonly force?: boolean;
  readonly status?: boolean;
  readonly rollback?: boolean;
  readonly withData?: boolean;
  readonly verify?: boolean;
  readonly detach?: boolean;
  readonly format: string;
}

const pathOf = (stack: string): string => `/v1/stacks/${encodeURIComponent(stack)}/updates`;
const requestOf = (options: Options) => ({
  monitorMs: options.monitor * 1000,
  waitTimeoutMs: options.waitTimeout * 1000,
  ...(options.try && { try: true }),
});

function expectCompanions(services: readonly string[], options: Options): void {
  const { schedule, status, rollback, files, dryRun, build, deleteFiles, useProject, useCluster } = options;
  const problem =
    (!files &&
      (dryRun || build || deleteFiles || useProject || useCluster) &&
      '--dry-run, --build, --delete-files, --use-project and --use-cluster need --files') ||
    (files && services.length > 0 && '--files is for the whole stack; leave out the names of services') ||
    (schedule === undefined && options.window !== undefined && '--window needs --schedule') ||
    (schedule === undefined && options.minAge !== undefined && '--min-age needs --schedule') ||
    (options.withData && !rollback && '--with-data needs --rollback') ||
    (options.verify && !options.withData && '--verify needs --rollback --with-data') ||
    (services.length > 0 &&
      (schedule !== undefined || status || rollback) &&
      '--schedule, --status and --rollback are for the whole stack; the label task-org.update=false leaves a service out');
  if (problem) throw new TaskOrgError('invalid_input', problem);
}

function printNotes({ excluded, warnings }: UpdatesView): void {
  for (const { service, reason } of excluded) note(escapeLine(`${service} is left out: ${reason}`));
  printWarnings(warnings);
}

function printSchedule({ schedule }: UpdatesView): void {
  if (schedule === undefined) return note('no updates are scheduled');
  const parts = [
    describeSchedule(schedule),
    `within ${formatDuration(schedule.windowMs)}`,
    schedule.minAgeMs && `to images that are ${formatDuration(schedule.minAgeMs)} old`,
    schedule.try && 'after a trial on a test stack',
  ];
  note(escapeLine(`scheduled: ${parts.filter(Boolean).join(', ')}`));
}

function printTrialNotes({ trial }: UpdateView): void {
  for (const text of trial?.notes ?? []) note(escapeLine(`in the trial: ${text}`));
}

const describeEdit = (name: string, action: string, fields: readonly string[]): string =>
  `${name} ${action}${fields.length > 0 ? ` (${fields.join(', ')})` : ''}`;

const describeChanges = ({ changes, edits, state }: UpdateView): string[] =>
  edits?.map(({ service, action, fields }) => describeEdit(service, action, fields)) ??
  changes.map(
    ({ service, from, to }) =>
      `${service} ${(state === 'rolled-back' ? [from, to, from] : [from, to]).map(shortImageId).join(' -> ')}`,
  );

function printHistory({ items }: UpdatesView): void {
  if (items[0] === undefined) return note('the stack has had no update');
  printTable(
    [
      { title: 'STARTED', value: ({ startedAt }) => `${new Date(startedAt).toISOString().slice(0, 19)}Z` },
      {
        title: 'BY',
        value: ({ isScheduled, commit }) => commit?.id.slice(0, 7) ?? (isScheduled ? 'schedule' : 'request'),
      },
      { title: 'STATE', value: ({ state, trial }) => (trial ? `${state} (${TRIAL_WORDS[trial.outcome]})` : state) },
      { title: 'IMAGES', value: (update) => describeChanges(update).join(', ') },
    ],
    items,
  );
  printTrialNotes(items[0]);
  note(escapeLine(items[0].summary));
}

/** What the stack's machines report while they write its data. */
async function fillProgress(client: ApiClient, stack: string): Promise<string[]> {
  const { items } = await client.get<Listing<TaskView>>('/v1/tasks').catch(() => ({ items: [] }));
  return items
    .filter((task) => task.stack === stack)
    .flatMap(({ name, slots }) =>
      slots.flatMap(({ cause, error }) => (cause?.kind === 'filling' ? `${name}: ${error}` : [])),
    );
}

async function follow(client: ApiClient, stack: string, first: UpdateView): Promise<UpdateView> {
  let [update, shown, heardAt] = [first, '', Date.now()];
  for (; isUnderWay(update); await delay(POLL_MS)) {
    const text = [update.summary, ...(update.state === 'restarting' ? await fillProgress(client, stack) : [])].join(
      '; ',
    );
    if (text !== shown) note(escapeLine(text));
    shown = text;
    const view = await client.get<UpdatesView>(pathOf(stack)).catch((cause: unknown) => {
      if (!hasCode(cause, 'unreachable', 'timeout', 'no_master')) throw cause;
      if (Date.now() - heardAt < SILENCE_MS) return undefined;
      throw new TaskOrgError('unreachable', 'the peer does not answer; the update goes on without it', {
        cause,
        hint: 'follow it on another machine with --status',
      });
    });
    if (view === undefined) continue;
    heardAt = Date.now();
    update = view.items.find(({ id }) => id === first.id) ?? view.items[0] ?? update;
  }
  return update;
}

/** Prints the outcome, once there is one. Any but the `wanted` states sets the exit code. */
async function finish(
  client: ApiClient,
  stack: string,
  begun: UpdateView,
  wanted: readonly string[],
  options: Options,
) {
  if (!options.detach) note('this goes on if you interrupt the command; --status shows it');
  const result = options.detach ? begun : await follow(client, stack, begun);
  printTrialNotes(result);
  if (options.format === 'json') print(JSON.stringify(result));
  else for (const line of [...describeChanges(result), result.summary]) print(escapeLine(line));
  if (!options.detach && !wanted.includes(result.state)) process.exitCode = 1;
}

async function updateWithFiles(client: ApiClient, compose: Command, stack: string, options: Options): Promise<void> {
  // This also refuses a stack that is not deployed.
  const { warnings } = await client.get<UpdatesView>(pathOf(stack));
  const request = { ...requestOf(options), ...(options.force && { force: true }) };
  const { update: begun, ...result } = await (await import('./cli/files.ts')).updateFiles(
    client,
    compose,
    options,
    request,
  );
  printWarnings(result.warnings.filter((one) => options.dryRun || !result.endsHistory?.includes(one)));
  if (begun !== undefined || options.dryRun) printWarnings(warnings);
  if (begun !== undefined) return await finish(client, stack, begun, ['completed'], options);
  if (options.format === 'json') return print(JSON.stringify(result));
  // An update starts no service that is stopped, and none that has ended.
  for (const { task, action, fields } of result.steps)
    print(
      describeEdit(
        task,
        action === 'start' || (action === 'restart' && fields.length === 0) ? 'unchanged' : action,
        fields,
      ),
    );
  if (!options.dryRun) print(`stack ${stack} has these files, and no container had to be replaced`);
}

async function update(client: ApiClient, stack: string, services: string[], options: Options): Promise<void> {
  const { window, minAge, withData, retry, force, format } = options;
  const times = scheduleOf(options);
  const [path, request] = [pathOf(stack), requestOf(options)];
  if (options.status || times !== undefined) {
    const view = await (times === undefined
      ? client.get<UpdatesView>(path)
      : times === 'off'
        ? client.json<UpdatesView>('DELETE', `${path}/schedule`)
        : client.json<UpdatesView>('PUT', `${path}/schedule`, {
            ...request,
            ...times,
            windowMs: window && window * 1000,
            minAgeMs: minAge && minAge * 1000,
          }));
    if (format === 'json') return print(JSON.stringify(view));
    if (options.status) printHistory(view);
    if (times !== 'off') printNotes(view);
    return printSchedule(view);
  }
  if (withData) {
    const { items } = await client.get<UpdatesView>(path);
    await noteCost(client, items.find(({ backups }) => backups.length > 0)?.backups ?? [], options.verify);
    await confirm(`Stop ${stack} and restore its data from before the update?`, options.yes);
  }
  const view = await (options.rollback
    ? client.json<UpdatesView>('POST', `${path}/rollback`, { withData })
    : client.json<UpdatesView>('POST', path, { ...request, retry, force, ...(services.length > 0 && { services }) }));
  if (!options.rollback && services.length === 0) printNotes(view);
  const [begun] = view.items;
  if (begun === undefined) return;
  await finish(client, stack, begun, options.rollback ? ['rolled-back'] : ['completed', 'unchanged'], options);
}

export function updateCommand(compose: Command, projectName: () => Promise<string>): void {
  const seconds = (least: number) => wholeSeconds(least, MAX_UPDATE_MS / 1000);
  const { monitorMs, waitTimeoutMs } = UPDATE_DEFAULTS;
  const paths = (path: string, before: readonly string[] = []): string[] => collect(path, before);
  const starting = ['monitor', 'waitTimeout', 'retry', 'force', 'schedule', 'files', 'try'];
  const command = compose
    .command('update [service...]')
    .description('update to the newest images of the tags; if that fails, roll all services back with their data')
    .option('--monitor <duration>', 'how long all services must stay healthy', seconds(0), monitorMs / 1000)
    .option('--wait-timeout <duration>', 'how long they may take to become healthy', seconds(1), waitTimeoutMs / 1000)
    .option('--try', 'first run the new version on a test stack, and update only if it becomes healthy there')
    .addOption(new Option('--retry', 'also try versions that have failed').conflicts('schedule'))
    .addOption(new Option('--force', 'also take an image that would no longer find its volumes').conflicts('schedule'))
    .addOption(
      new Option(
        '--files',
        "update to this folder's edited files, instead of to newer images of the same tags",
      ).conflicts(['schedule', 'retry']),
    )
    .option('--dry-run', 'with --files: only print what would change')
    .option('--build', 'with --files: build images even if they exist')
    .option('--delete-files', 'with --files: deliver relative binds even if that deletes many files')
    .option('--use-project <path>', "with --files: replace a bind's whole mount by the project's files", paths)
    .option('--use-cluster <path>', "with --files: keep a bind's mount, and ignore its edits", paths)
    .option('-d, --detach', 'do not wait for the outcome')
    .option('--schedule <cron>', "do it at these times instead of now, such as '0 4 * * *'; off removes the schedule")
    .option('--timezone <zone>', 'of the schedule (default: UTC)')
    .option('--window <duration>', 'how long after each time it may still stop the stack (default: 1h)', seconds(1))
    .option(
      '--min-age <duration>',
      'with --schedule: take an image only once the cluster has known it this long, such as 3d',
      wholeSeconds(1, MAX_MIN_AGE_MS / 1000),
    )
    .addOption(new Option('--status', 'show the latest updates and the schedule').conflicts([...starting, 'rollback']))
    .addOption(
      new Option('--rollback', 'return all services to the images from before the latest update').conflicts(starting),
    )
    .option('--with-data', 'with --rollback: also restore the data from before it; newer data is kept as an undo point')
    .addOption(verifyOption('with --with-data: '))
    .option('-y, --yes', 'do not ask before restoring data, ending history, or changing a stack from another file')
    .addOption(formatOption('table, or json'))
    .addHelpText(
      'after',
      examples(
        'task-org compose update',
        'task-org compose update --files --try',
        "task-org compose -p shop update --schedule '0 4 * * *'",
      ),
    );
  clientAction(command, async (client, services: string[], options: Options) => {
    const stack = await projectName();
    expectCompanions(services, options);
    if (!options.files && !options.status) {
      const tools = await loadProjectTools();
      await tools.confirmOtherFile(client, tools.projectInFolder(await tools.loadOptions(compose)), options);
    }
    await (options.files ? updateWithFiles(client, compose, stack, options) : update(client, stack, services, options));
  });
}
