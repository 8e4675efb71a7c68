import type { Command } from 'commander';
import { tasksOfStack } from '#client/stack-tasks.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { ClusterView, NodeView } from '#services/api/schemas.ts';
import type { LossView, WhatIfView } from '#services/api/schemas-data.ts';
import { clientAction, examples, formatOption, wideOption } from '#terminal/command.ts';
import { age, type Listing, print, printTable } from '#terminal/output.ts';
import { groupsText } from '#services/api/quorum-text.ts';
import { listStackTimes, stackTimes } from '../task/stack-times.ts';
import { whatIfSite } from './what-if-site.ts';

const DATA: Readonly<Record<string, string>> = {
  none: 'has none',
  ready: 'is there',
  held: 'is there',
  elsewhere: 'fetched first',
  'only-there': 'ON THIS MACHINE ALONE',
  'in-sync': 'in sync',
  shared: 'on a share',
  'backup-only': 'NO IN-SYNC COPY',
};

interface Options {
  readonly format?: string;
  readonly stack?: string;
  readonly site?: boolean;
}

const name = (l: Pick<LossView, 'task' | 'slot'>): string => `${l.task}.${l.slot}`;

const isReplicated = ({ data }: LossView): boolean => data === 'in-sync' || data === 'backup-only';

/** The time of the oldest backup among its host paths. */
const savedAt = ({ hostPathBackups = [] }: LossView): number =>
  Math.min(...hostPathBackups.map(({ data }) => data.recoveryPointAt ?? 0));

function asOf(loss: LossView): string {
  const { data, recoveryPointAt, isOffsiteOnly } = loss;
  if (data === 'none') return loss.hostPathBackups ? age(savedAt(loss)) : '-';
  if (isOffsiteOnly && data === 'only-there') return 'off-site only';
  return data === 'in-sync' || data === 'shared' ? 'now' : age(recoveryPointAt) || 'never backed up';
}

function itsData({ data, dataOwner, containerData, hostPathBackups }: LossView): string {
  if (containerData) return data === 'none' && !dataOwner ? 'IN ITS CONTAINER' : 'PARTLY IN ITS CONTAINER';
  if (hostPathBackups && data === 'none') return 'in a backup';
  return dataOwner ? `see ${dataOwner}` : (DATA[data] ?? data);
}

function wouldLose({ data, hostPaths, hostPathBackups, containerData }: LossView): string {
  if (containerData && ['none', 'in-sync', 'shared'].includes(data)) return "its container's files";
  if (data === 'none' && !hostPathBackups) return '-';
  if (hostPaths && data !== 'only-there') return 'its host paths';
  if ((data === 'in-sync' || data === 'shared') && !hostPathBackups) return 'unflushed writes';
  return data === 'only-there' ? 'everything' : 'writes since the backup';
}

function describePlan(plan: NonNullable<WhatIfView['plans']>[number]): string {
  const { kind, name, architecture, state, reason, replicas } = plan;
  if (state === 'down') return `${kind} ${name} would be down: ${reason}`;
  const places = replicas.map(
    ({ name, variant, node }) => `${name}${variant === undefined ? '' : ` (${variant})`} on ${node ?? 'no machine'}`,
  );
  const what = `${architecture === undefined ? '' : `${architecture}: `}${[...new Set(places)].join(', ')}`;
  return `${kind} ${name} would run ${what}${state === 'degraded' ? `; degraded: ${reason}` : ''}`;
}

export function whatIfCommand(program: Command): void {
  const command = wideOption(program.command('what-if [node]'))
    .description('what would be lost if a machine died now, and where its tasks would run')
    .option('--stack <name>', 'only this stack; without a node, for each machine in turn')
    .option('--site', 'the loss of every machine: what the off-site targets would bring back')
    .addOption(formatOption('table, or json'));
  command.addHelpText(
    'after',
    examples('task-org what-if node2', 'task-org what-if node2 --format json', 'task-org what-if --site'),
  );
  clientAction(command, async (client, node: string | undefined, options: Options) => {
    if (options.site && node !== undefined)
      throw new TaskOrgError('invalid_input', '--site means every machine, so it takes no node', {
        hint: `task-org what-if --site, or task-org what-if ${node}`,
      });
    if (options.site) return await whatIfSite(client, options);
    if (node === undefined && options.stack === undefined)
      throw new TaskOrgError('invalid_input', 'expected a node, --stack, or both', {
        hint: 'for the loss of every machine: task-org what-if --site',
      });
    const tasks = options.stack === undefined ? undefined : await tasksOfStack(client, options.stack);
    const isChosen = (task: string): boolean => tasks?.some((one) => one.name === task) ?? true;
    const nodes =
      node === undefined
        ? (await client.get<Listing<NodeView>>('/v1/nodes')).items.map((one) => one.name).sort()
        : [node];
    for (const one of nodes) {
      const found = await client.get<WhatIfView>(`/v1/nodes/${encodeURIComponent(one)}/what-if`);
      if (node === undefined && options.format !== 'json') print(`${one === nodes[0] ? '' : '\n'}If ${one} were lost:`);
      const onlyThere = found.onlyThere.filter((set) => isChosen(set.slice(0, set.lastIndexOf('.'))));
      const items = found.items.filter(({ task }) => isChosen(task));
      const concerns = (task: string): boolean => isChosen(task) || isChosen(task.replace(/\.\d+$/, ''));
      const yields = (found.yields ?? []).filter(({ task, yieldsTo }) => isChosen(task) || concerns(yieldsTo));
      const plans = found.plans?.filter(
        ({ architecture }) =>
          options.stack === undefined ||
          architecture === options.stack ||
          items.some((one) => one.replacement !== undefined && one.replacement === architecture),
      );
      const soleImages = found.soleImages?.filter((one) => one.tasks.some(isChosen));
      printLosses(
        { ...found, ...(plans && { plans }), ...(soleImages && { soleImages }), items, yields, onlyThere },
        options,
      );
      if (found.majority || options.format === 'json') continue;
      const { tieBreaker } = await client.get<ClusterView>('/v1/cluster');
      if (tieBreaker?.next !== undefined) print(`  ${tieBreaker.message}; next: ${tieBreaker.next}`);
    }
  });
}

/** A stack that has a task with no machine to go to is not back, so it is left out. */
function printStacks(losses: readonly LossView[]): void {
  const all = losses.flatMap(({ stack, expectedMs }) =>
    stack === undefined ? [] : { name: stack, ms: expectedMs ?? Infinity },
  );
  const back = stackTimes(all).filter(({ ms }) => ms < Infinity);
  if (back.length > 1) print(`The stacks would be back one after another: ${listStackTimes(back)}.`);
}

export function printLosses(found: WhatIfView, { format, stack }: Options): void {
  if (format === 'json') return print(JSON.stringify(found));
  if (found.items.length === 0) print(`${found.node} runs nothing${stack === undefined ? '' : ` of stack ${stack}`}`);
  else
    printTable<LossView>(
      [
        { title: 'TASK', value: name },
        { title: 'WOULD RUN ON', priority: 'high', value: (l) => l.runsOn ?? 'nowhere' },
        { title: 'AFTER', value: (l) => (l.expectedMs === null ? '-' : `${(l.expectedMs / 1000).toFixed(0)} s`) },
        { title: 'ITS DATA', priority: 'high', value: itsData },
        { title: 'AS OF', priority: 'high', value: asOf },
        ...(found.items.some(isReplicated)
          ? [{ title: 'WOULD LOSE', priority: 'high' as const, value: wouldLose }]
          : []),
        ...(found.shortfall
          ? [{ title: 'NEEDS', value: (l: LossView) => (l.needBytes ? formatBytes(l.needBytes) : '-') }]
          : []),
        { title: 'WHY', width: Infinity, value: (l) => l.reason },
      ],
      found.items,
    );
  printStacks(found.items);
  for (const l of found.items) for (const r of l.rejections) print(`  ${name(l)}: ${r}`);
  for (const l of found.items)
    if (l.hostPaths)
      print(`  ${name(l)}: only ${found.node} has ${l.hostPaths.join(', ')}, which no other machine has a backup of`);
  for (const l of found.items)
    if (l.containerData)
      print(`  ${name(l)}: only ${found.node} has ${l.containerData.join(', ')}, outside its volumes`);
  for (const l of found.items)
    if (l.isOffsiteOnly) print(`  ${name(l)}: its backups are only off-site; see task-org what-if --site`);
  for (const y of found.yields ?? []) {
    const then = y.runsOn === null ? `wait: ${y.reason}` : `run on ${y.runsOn}`;
    print(`${name(y)} on ${y.node} would yield to ${y.yieldsTo}, and ${then}`);
  }
  if (found.unpublished)
    print(`No other machine publishes the ports and domains of ${found.unpublished.join(', ')}; publishOn adds one.`);
  for (const { problem } of found.circles ?? []) print(`Circular dependency: ${problem}.`);
  if (found.shortfall) print(`Not everything fits: ${found.shortfall.problem}.`);
  for (const plan of found.plans ?? []) print(describePlan(plan));
  if (found.separates !== undefined)
    print(
      `Only ${found.node} connects the others: its loss would separate ${groupsText(found.separates)}.${found.majority ? ' The side with the majority would treat the other machines as lost too.' : ''}`,
    );
  if (!found.majority) print('No majority of the voters would be left: exclusive tasks would wait, everywhere.');
  if (found.onlyThere.length > 0)
    print(`No other machine in reach has the data of: ${found.onlyThere.join(', ')} (not running).`);
  for (const { image, tasks } of found.soleImages ?? [])
    print(`No other reachable machine has or can pull the image ${image}, of ${tasks.join(', ')}.`);
}
