import { dirname } from 'node:path';
import type { Command } from 'commander';
import { inputName, readInput } from '#adapters/host/text-file.ts';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { sizeWarnings } from '#model/schema-coerce.ts';
import { clientAction, collect, examples, formatOption, listOptions, pairs, wideOption } from '#terminal/command.ts';
import { type ListOptions, print, printList, printTable, printWarnings } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import { showProgress } from '#terminal/progress.ts';
import { milliseconds, type SessionOptions, sessionOption } from './cli/options.ts';
import { profileCommand, sendCommand } from './cli/packets.ts';
import { traceCommand } from './cli/trace.ts';
import { chainClient } from './client.ts';
import { parseChainFile } from './document.ts';
import type { ChainView, PlanView, SessionView } from './model/views.ts';
import { DEFAULT_SESSION, sessionLabel } from './model.ts';
import { ChainDocument } from './schemas.ts';

const POLL_MS = 100;

async function readChainFile(path: string): Promise<ChainDocument> {
  const shown = inputName(path);
  const parsed = parseChainFile(await readInput(path), shown);
  if (!parsed.ok)
    throw new TaskOrgError('invalid_input', `${shown} is not as expected; nothing was changed`, {
      details: parsed.issues,
    });
  printWarnings(sizeWarnings(ChainDocument, parsed.document));
  return parsed.document;
}

function printPlan({ choices, accuracy, latencyMs, explanation }: PlanView): void {
  if (choices.length > 0) {
    printTable(
      [
        { title: 'HANDLER', value: (one) => one.handler },
        { title: 'VARIANT', value: (one) => one.variant },
        { title: 'MACHINE', value: (one) => one.node },
        { title: 'REPLICAS', value: (one) => String(one.replicas) },
        { title: 'ACCURACY', value: (one) => String(one.accuracy) },
        { title: 'LINK', value: (one) => milliseconds(one.linkMs) },
        { title: 'TIME', value: (one) => `${milliseconds(one.timeMs)} (${one.timeSource})` },
      ],
      choices,
    );
    print(`\nAccuracy ${accuracy}, latency ${milliseconds(latencyMs)}`);
  }
  for (const line of explanation) print(`- ${line}`);
}

async function untilStarted(client: ApiClient, started: SessionView, quiet: boolean): Promise<SessionView> {
  const progress = showProgress(quiet);
  let session: SessionView | undefined = started;
  for (const poll = new Poll(POLL_MS); session?.state === 'starting';) {
    const waiting = session.stages.filter(({ ready, replicas }) => ready < replicas).map(({ handler }) => handler);
    const text = `Waiting for ${waiting.join(', ')}`;
    if (poll.isNew(text) && waiting.length > 0) progress.step(text);
    await poll.pause();
    session = (await chainClient(client).get(started.chain)).sessions.find(({ name }) => name === started.name);
  }
  progress.end();
  if (session?.state === 'running' || session?.ended) return session;
  throw new TaskOrgError(
    'refused',
    `chain ${sessionLabel(started)} was not started: ${session?.message || 'it was stopped'}`,
  );
}

function listRows(chain: ChainView) {
  const { sessions, ...shared } = chain;
  const unstarted = {
    name: '',
    state: 'created',
    ready: false,
    healthy: false,
    message: '',
    accuracy: null,
    plan: null,
    stages: [],
  };
  return (sessions.length > 0 ? sessions : [unstarted]).map(
    ({ name, state, ready, healthy, message, accuracy, plan, stages }) => ({
      ...shared,
      ...{ session: name, state, ready, healthy, message, accuracy, plan, stages },
    }),
  );
}

/** What serves each handler, or else what is planned for it. */
function describeStages(stages: SessionView['stages']): string[] {
  return stages
    .filter(({ retiring }) => !retiring)
    .map((planned) => {
      const { handler, variant, node, replicas, retiring } =
        stages.find((one) => one.handler === planned.handler && one.serving) ?? planned;
      const place = `${handler}${variant === 'default' ? '' : `:${variant}`}@${node}`;
      return `${place}${replicas > 1 ? ` x${replicas}` : ''}${retiring ? ' (previous)' : ''}`;
    });
}

function listCommand(chain: Command): void {
  const ls = listOptions(chain.command('ls [chain]').alias('list').description('list chains and their sessions'));
  clientAction(ls, async (client, name: string | undefined, options: ListOptions) => {
    const api = chainClient(client);
    const items = (name === undefined ? await api.list() : [await api.get(name)]).flatMap(listRows);
    printList(
      {
        items:
          options.quiet && !options.filter?.length ? [...new Map(items.map((row) => [row.name, row])).values()] : items,
      },
      [
        { title: 'CHAIN', value: (row) => row.name },
        { title: 'SESSION', priority: 'key', value: (row) => row.session || '-' },
        { title: 'STATE', value: (row) => (row.state === 'running' && !row.healthy ? 'degraded' : row.state) },
        { title: 'DELIVERY', priority: 'low', value: (row) => row.delivery },
        { title: 'ACCURACY', value: (row) => String(row.accuracy ?? '-') },
        {
          title: 'HANDLERS',
          width: 70,
          value: ({ stages, handlers }) =>
            (stages.length > 0 ? describeStages(stages) : handlers.map((one) => one.name)).join(', '),
        },
        { title: 'MESSAGE', width: 70, value: (row) => row.message },
      ],
      (row) => row.name,
      options,
    );
  });
}

function definitionCommands(chain: Command): void {
  const apply = chain
    .command('apply')
    .description("create or update a chain from a file, and upload its handlers' files")
    .requiredOption('-f, --file <path>', 'YAML or JSON; - for standard input')
    .addOption(formatOption('table, or json'));
  clientAction(apply, async (client, { file, format }: { file: string; format: string }) => {
    const view = await chainClient(client).apply(await readChainFile(file), { directory: dirname(file) });
    print(format === 'json' ? JSON.stringify(view) : view.name);
  });

  const plan = wideOption(chain.command('plan [chain]'))
    .description('show the best plan and why, or which bound cannot be met (exit code 1)')
    .option('-f, --file <path>', 'plan a file instead of a stored chain')
    .addOption(sessionOption())
    .addOption(formatOption('table, or json'));
  clientAction(plan, async (client, name: string | undefined, options: SessionOptions & { file?: string }) => {
    if ((name === undefined) === (options.file === undefined))
      throw new TaskOrgError('invalid_input', "expected either a chain's name or --file");
    const { file = '', session } = options;
    const view = await chainClient(client).plan(name ?? (await readChainFile(file)), session, {
      directory: dirname(file),
    });
    if (options.format === 'json') print(JSON.stringify(view));
    else printPlan(view);
    if (!view.feasible) process.exitCode = 1;
  });
}

function sessionCommands(chain: Command): void {
  const verb = (usage: string, description: string) =>
    chain.command(usage).description(description).addOption(sessionOption());

  const withValues = (usage: string, description: string) =>
    verb(usage, description).option(
      '--set <name=value>',
      'a parameter, which the session keeps (repeatable)',
      collect,
      [],
    );
  type Options = SessionOptions & { readonly set: string[]; readonly detach?: true };

  const init = withValues('init <chain>', 'create a session without starting it');
  clientAction(init, async (client, name: string, { session, set }: Options) => {
    print(sessionLabel(await chainClient(client).init(name, session, pairs('--set', set))));
  });

  const start = withValues('start <chain>', 'plan a session and start its handlers, all or none')
    .option('-d, --detach', 'do not wait until the handlers are ready')
    .addOption(formatOption('table, or json'));
  clientAction(start, async (client, name: string, { session, set, detach, format }: Options) => {
    const started = await chainClient(client).start(name, session, pairs('--set', set));
    const view = detach ? started : await untilStarted(client, started, format === 'json');
    if (format === 'json') print(JSON.stringify(view));
    else if (view.plan) printPlan(view.plan);
    else print(`chain ${sessionLabel(view)}: ${view.message}`);
  });

  const stop = verb('stop <chain>', "remove a session's tasks");
  clientAction(stop, async (client, name: string, { session }: SessionOptions) => {
    print(sessionLabel(await chainClient(client).stop(name, session)));
  });

  const rm = chain
    .command('rm <chain>')
    .description('remove a chain with its sessions')
    .option('-s, --session <name>', 'delete only this session')
    .option('-f, --force', 'stop what runs');
  clientAction(rm, async (client, name: string, { session, force }: SessionOptions & { force?: true }) => {
    await chainClient(client).remove(name, { session, force });
    print(sessionLabel({ chain: name, name: session ?? DEFAULT_SESSION }));
  });
}

export function chainCommands(program: Command): void {
  const chain = program
    .command('chain')
    .description('run a pipeline of HTTP handlers')
    .addHelpText(
      'after',
      examples(
        'task-org chain apply -f camera.yaml',
        'task-org chain profile camera sample.jpg',
        'task-org chain start camera',
        'task-org chain send camera frames/*.jpg',
        'task-org chain trace camera',
      ),
    );
  definitionCommands(chain);
  profileCommand(chain);
  sessionCommands(chain);
  sendCommand(chain);
  listCommand(chain);
  traceCommand(chain);
}
