import type { Command } from 'commander';
import { summarizeReplication, taskLosesNothing, worstReplication } from '#features/data/replication/text.ts';
import { onlyOn } from '#model/endpoint.ts';
import { describeCopies, wantedSlots } from '#services/api/copies-text.ts';
import { describeOffsiteCoverage } from '#features/data/offsite/text.ts';
import { describeRecovery } from '#services/api/outage-text.ts';
import type { TaskList, TaskView } from '#services/api/schemas.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import { age, applyFilters, type Column, type ListOptions, printList, shortId } from '#terminal/output.ts';
import { warnOfReplication } from '#features/data/replication/client.ts';
import { warnOfBackups, warnOfLostWrites, warnOfOffsite, warnOfTaskFaults } from '../warnings.ts';
import { inSeconds } from './stack-times.ts';
import { briefState } from '#features/monitoring/status/text.ts';
import { summarizeData } from './summaries.ts';

const addressPrefix = (ip: string | undefined): string =>
  ip === undefined ? '' : ip.includes(':') ? `[${ip}]:` : `${ip}:`;

const ports = (t: TaskView): string =>
  [
    ...(t.domains ?? []).map((domain) => `https://${domain}`),
    ...(t.endpoints ?? []),
    ...new Set(
      t.slots.flatMap((s) => s.ports.map((p) => `${addressPrefix(p.hostIp)}${p.host}->${p.container}/${p.protocol}`)),
    ),
  ].join(', ') + onlyOn(t.publishedOn);

function verifiedOf({ data }: TaskView): string {
  if (data?.verifiedError || data?.comparedError) return 'FAILED';
  if (data?.held?.some(({ cause }) => cause === 'shrunk')) return 'SHRUNK';
  if (data?.held?.some(({ cause }) => cause === 'rewritten')) return 'REWRITTEN';
  if (data?.held !== undefined) return 'HELD';
  if (data === null || data.verifiedAt === null) return '';
  return data.comparedAt === undefined ? `${age(data.verifiedAt)} (restore only)` : age(data.verifiedAt);
}

function recoveryPointOf(task: TaskView): string {
  if (task.data === null) return '';
  return taskLosesNothing(task) ? 'now' : age(task.data.recoveryPointAt) || 'none yet';
}

function replicationOf(task: TaskView): string {
  const worst = worstReplication(task);
  return worst === undefined ? '' : summarizeReplication(worst);
}

const DATA_COLUMNS: readonly Column<TaskView>[] = [
  { title: 'RECOVERY POINT', priority: 'low', value: recoveryPointOf },
  {
    title: 'COPIES',
    priority: 'low',
    value: ({ data }) =>
      data === null
        ? ''
        : data.history === 'offsite'
          ? 'off-site'
          : describeCopies(data.copies, data.copiesWanted, '/'),
  },
  { title: 'VERIFIED', priority: 'low', value: verifiedOf },
  {
    title: 'BACK IN',
    priority: 'low',
    value: ({ data, backInMs = null, lacksRoom }) => {
      if (lacksRoom) return 'no room';
      const ms = data === null ? backInMs : data.recoveryMs;
      return ms === null ? '' : `${Math.ceil(ms / 1000)} s`;
    },
  },
];

const OFFSITE: Column<TaskView> = {
  title: 'OFF-SITE',
  priority: 'low',
  value: ({ offsite }) => (offsite === undefined ? '' : describeOffsiteCoverage(offsite, age)),
};

const UNPROTECTED: Column<TaskView> = {
  title: 'UNPROTECTED',
  priority: 'low',
  value: (t) => t.unprotected?.join(', ') ?? '',
  width: 36,
};

const SHARED: Column<TaskView> = {
  title: 'SHARED',
  priority: 'low',
  value: ({ shares = [] }) => [...new Set(shares.map(({ share }) => share))].join(', '),
  width: 36,
};

const TEST_STACK_OF: Column<TaskView> = { title: 'TEST STACK OF', priority: 'high', value: (t) => t.copyOf ?? '' };

function stateOf(task: TaskView): string {
  const { state } = task;
  const slots = wantedSlots(task);
  if (briefState(task) !== state) return briefState(task);
  return slots.length > 1 ? `${state} ${slots.filter((s) => s.state === 'running').length}/${slots.length}` : state;
}

function updateOf({ update, slots }: TaskView): string {
  if (update === undefined || update.status === 'completed') return '';
  return update.updated < slots.length ? `${update.status} ${update.updated}/${slots.length}` : update.status;
}

export function psCommand(program: Command): void {
  const command = listOptions(
    program.command('ps').description('list tasks').option('-a, --all', 'include stopped and finished tasks'),
  );
  command.addHelpText(
    'after',
    examples(
      'task-org ps',
      'task-org ps -a --filter state=failed',
      'task-org ps --filter job=shop',
      'task-org ps -q',
      'task-org ps --format json',
    ),
  );
  clientAction(command, async (client, options: ListOptions & { all?: boolean }) => {
    const listing = await client.get<TaskList>(`/v1/tasks?all=${options.all === true}`);
    printList(
      listing,
      [
        { title: 'ID', priority: 'low', value: (t) => (options.trunc === false ? t.id : shortId(t.id)) },
        { title: 'NAME', priority: 'key', value: (t) => t.name, width: 32 },
        ...(listing.items.some((t) => t.copyOf) ? [TEST_STACK_OF] : []),
        { title: 'IMAGE OR COMMAND', priority: 'low', value: (t) => t.image || t.command.join(' '), width: 36 },
        { title: 'NODE', priority: 'high', value: (t) => t.node, width: 28 },
        { title: 'STATE', priority: 'high', value: stateOf },
        { title: 'STARTED', priority: 'low', value: (t) => age(t.startedAt) },
        { title: 'GENERATION', priority: 'low', value: (t) => t.generation },
        ...(listing.items.some(updateOf) ? [{ title: 'UPDATE', value: updateOf }] : []),
        ...(listing.items.some(replicationOf)
          ? [{ title: 'REPLICATION', priority: 'low' as const, value: replicationOf }]
          : []),
        ...(listing.items.some((t) => t.data !== null) ? DATA_COLUMNS : []),
        ...(listing.items.some((t) => t.offsite) ? [OFFSITE] : []),
        ...(listing.items.some((t) => t.unprotected?.length) ? [UNPROTECTED] : []),
        ...(listing.items.some((t) => t.shares) ? [SHARED] : []),
        { title: 'DATA', priority: 'high', value: summarizeData, isSummary: true },
        { title: 'PORTS', priority: 'high', value: ports, width: listing.items.some((t) => t.domains) ? 60 : 30 },
        {
          title: 'ERROR',
          value: (t) =>
            (t.readyInMs && `${t.error}; ready in about ${inSeconds(t.readyInMs)}`) ||
            t.error ||
            describeRecovery(t) ||
            t.shareProblems?.[0] ||
            (t.data?.error ? `backup: ${t.data.error}` : ''),
          width: 48,
        },
      ],
      (t) => t.id,
      options,
    );
    if (options.quiet || options.format === 'json') return;
    const shown = applyFilters(listing.items, options.filter);
    warnOfTaskFaults(shown);
    warnOfReplication(shown);
    warnOfBackups(shown);
    warnOfLostWrites(shown);
    warnOfOffsite(listing.offsiteProblems);
  });
}
