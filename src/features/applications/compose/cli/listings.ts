import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { formatEndpoint } from '#model/endpoint.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { onlyOn } from '#model/task-sites.ts';
import { summarizeReplication } from '#features/data/replication/text.ts';
import type { SlotView } from '#services/api/schemas.ts';
import { clientAction, collect, listOptions } from '#terminal/command.ts';
import {
  age,
  applyFilters,
  type Column,
  type Listing,
  type ListOptions,
  print,
  printList,
  shortId,
} from '#terminal/output.ts';
import type { ServiceView, StackDetail, StackView } from '../schemas.ts';
import { projectName, stackRoute } from './project.ts';
import { listServices } from './replicas.ts';
import { stateWithHealth } from './wait.ts';

const RESTORED: Column<Pick<SlotView, 'restore'>> = {
  title: 'RESTORED FROM',
  value: ({ restore }) => {
    if (restore === undefined) return '';
    const { source, backup, missingSeconds } = restore;
    if (source === 'empty') return 'nothing: no backup';
    if (source === 'replica') return 'in-sync copy, nothing missing';
    const from = backup === null ? 'local data' : `backup ${shortId(backup)}`;
    if (missingSeconds === null) return backup === null ? from : `${from}, later writes missing`;
    return `${from}, ${missingSeconds === 0 ? 'nothing' : `up to ${missingSeconds} s`} missing`;
  },
};

const REPLICATION: Column<Pick<SlotView, 'replication'>> = {
  title: 'REPLICATION',
  value: ({ replication }) => (replication ? summarizeReplication(replication) : ''),
};

const COPY_OF: Column<StackView> = { title: 'COPY OF', value: ({ copyOf = '' }) => copyOf };

const STATUSES = ['paused', 'restarting', 'removing', 'running', 'dead', 'created', 'exited'];
/** Docker's status for each state. A replica in any other state has yet to start. */
const STATUS_OF: Readonly<Record<string, string>> = {
  running: 'running',
  stopping: 'running',
  backoff: 'restarting',
  moving: 'restarting',
  exited: 'exited',
  stopped: 'exited',
  finished: 'exited',
  failed: 'exited',
  lost: 'dead',
};

interface PsFlags extends ListOptions {
  readonly all?: boolean;
  readonly services?: boolean;
  readonly status: readonly string[];
}

/** The rows that `ps` shows. `--filter status=` is another way to write `--status`, and a row may match any of them. */
export function selectRows<T extends { readonly state: string }>(rows: readonly T[], flags: PsFlags): T[] {
  const { filter = [] } = flags;
  const statuses = [...flags.status, ...filter.flatMap((text) => /^status=(.*)/.exec(text)?.[1] ?? [])];
  const unknown = statuses.find((status) => !STATUSES.includes(status));
  if (unknown !== undefined)
    throw new TaskOrgError('invalid_input', `status ${unknown}: expected one of ${STATUSES.join(', ')}`);
  const isShown = ({ state }: T): boolean =>
    statuses.length > 0
      ? statuses.includes(STATUS_OF[state] ?? 'created')
      : flags.all === true || (state !== 'stopped' && state !== 'finished');
  return applyFilters(
    rows.filter(isShown),
    filter.filter((text) => !text.startsWith('status=')),
  );
}

/** A service may have one-off tasks without being deployed. */
async function listWithOneOffs(client: ApiClient, compose: Command, names: readonly string[]): Promise<ServiceView[]> {
  const stack = await client.get<StackDetail>(stackRoute(await projectName(compose))).catch(ignoreNotFound);
  const oneOffs = (stack?.oneOffs ?? []).filter(({ service }) => names.length === 0 || names.includes(service));
  const isDeployed = (name: string): boolean => stack?.tasks.some(({ service }) => service === name) === true;
  const others = names.filter((name) => isDeployed(name) || !oneOffs.some(({ service }) => service === name));
  return [...(names.length > 0 && others.length === 0 ? [] : await listServices(client, compose, others)), ...oneOffs];
}

export function psCommand(compose: Command): void {
  const command = listOptions(compose.command('ps [service...]'))
    .description("list the project's replicas")
    .option('-a, --all', 'include stopped and finished ones, and those of compose run')
    .option('--status <status>', `only replicas with this status (repeatable): ${STATUSES.join(', ')}`, collect, [])
    .option('--services', 'only service names')
    .option('--orphans', 'accepted for compatibility: orphans are always listed');
  clientAction(command, async (client, names: string[], flags: PsFlags) => {
    const tasks = await (flags.all ? listWithOneOffs : listServices)(client, compose, names);
    const rows = tasks.flatMap(({ id, name, service, image, ingress, loopbackPorts, publishedOn, domains, slots }) =>
      slots.map((slot) => ({
        id,
        name,
        service,
        image,
        ingress,
        ...(loopbackPorts && { loopbackPorts }),
        ...(publishedOn && { publishedOn }),
        ...(domains && { domains }),
        ...slot,
      })),
    );
    const items = selectRows(rows, flags);
    if (flags.services) {
      for (const name of new Set(items.map(({ service }) => service))) print(name);
      return;
    }
    const portsOf = ({
      domains = [],
      ingress,
      loopbackPorts = [],
      publishedOn,
      ports,
    }: (typeof items)[number]): string[] => [
      ...domains.map((domain) => `https://${domain}`),
      ...ingress.map((port) => `*:${port}${onlyOn(publishedOn)}`),
      ...[...loopbackPorts, ...ports]
        .map(
          ({ hostIp, host, container, protocol }) =>
            `${hostIp ? formatEndpoint({ host: hostIp, port: host }) : host}->${container}/${protocol}`,
        )
        .filter((port) => !ingress.includes(port)),
    ];
    printList(
      { items },
      [
        { title: 'NAME', value: ({ name }) => name },
        { title: 'SERVICE', priority: 'low', value: ({ service }) => service },
        { title: 'INDEX', priority: 'low', value: ({ slot }) => `${slot + 1}` },
        { title: 'IMAGE', priority: 'low', value: ({ image }) => image, width: 36 },
        { title: 'NODE', priority: 'high', value: ({ node }) => node ?? '' },
        { title: 'STATE', priority: 'high', value: stateWithHealth },
        { title: 'STARTED', priority: 'low', value: ({ startedAt }) => age(startedAt) },
        { title: 'PORTS', priority: 'high', value: (row) => portsOf(row).join(', '), width: 40 },
        ...(items.some(({ replication }) => replication) ? [REPLICATION] : []),
        ...(items.some(({ restore }) => restore) ? [RESTORED] : []),
        { title: 'ERROR', value: ({ error }) => error, width: 60 },
      ],
      ({ id }) => id,
      { ...flags, filter: [] },
    );
  });
}

export function lsCommand(compose: Command): void {
  const command = listOptions(compose.command('ls'))
    .description("list the cluster's projects")
    .option('-a, --all', 'accepted for compatibility: stopped projects are always listed');
  clientAction(command, async (client, flags: ListOptions) => {
    const listing = await client.get<Listing<StackView>>('/v1/stacks');
    printList(
      listing,
      [
        { title: 'NAME', value: ({ name }) => name },
        { title: 'STATUS', value: ({ status }) => status },
        ...(listing.items.some(({ copyOf }) => copyOf) ? [COPY_OF] : []),
        { title: 'UPDATED', value: ({ updatedAt }) => age(updatedAt) },
        { title: 'CONFIG FILES', value: ({ source }) => source, width: 80 },
      ],
      ({ name }) => name,
      flags,
    );
  });
}
