import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { formatEndpoint, onlyOn } from '#model/endpoint.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { summarizeReplication } from '#features/data/replication/text.ts';
import type { SlotView } from '#services/api/schemas.ts';
import { clientAction, collect, listOptions, wideOption } from '#terminal/command.ts';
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
import { CONTAINER_TITLES, containerFields, dockerStatus } from './container-fields.ts';
import { isTemplate, printTemplate, templateOption } from './format.ts';
import { loadOptions, projectName, servicesOf, stackRoute } from './project.ts';
import { listServices, replicasOf } from './replicas.ts';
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

const TEST_STACK_OF: Column<StackView> = { title: 'TEST STACK OF', value: ({ copyOf = '' }) => copyOf };

const STATUSES = ['paused', 'restarting', 'removing', 'running', 'dead', 'created', 'exited'];

interface PsFlags extends ListOptions {
  readonly all?: boolean;
  readonly services?: boolean;
  readonly status: readonly string[];
}

const HAS_PROCESS = ['running', 'restarting'];

/** The table also shows replicas that should run and do not. A script would take those for running ones. */
const isForScripts = ({ quiet, services, format = 'table' }: PsFlags): boolean =>
  quiet || services || format !== 'table';

/** The rows that `ps` shows. `--filter status=` is another way to write `--status`, and a row may match any of them. */
export function selectRows<T extends { readonly state: string }>(rows: readonly T[], flags: PsFlags): T[] {
  const { filter = [] } = flags;
  const statuses = [...flags.status, ...filter.flatMap((text) => /^status=(.*)/.exec(text)?.[1] ?? [])];
  const unknown = statuses.find((status) => !STATUSES.includes(status));
  if (unknown !== undefined)
    throw new TaskOrgError('invalid_input', `status ${unknown}: expected one of ${STATUSES.join(', ')}`);
  const isShown = ({ state }: T): boolean =>
    statuses.length > 0
      ? statuses.includes(dockerStatus(state))
      : flags.all === true ||
        (isForScripts(flags) ? HAS_PROCESS.includes(dockerStatus(state)) : state !== 'stopped' && state !== 'finished');
  return applyFilters(
    rows.filter(isShown),
    filter.filter((text) => !text.startsWith('status=')),
  );
}

/** The named services, or all. A service may have one-off tasks without being deployed. */
async function listTasks(
  client: ApiClient,
  compose: Command,
  names: readonly string[],
  withOneOffs: boolean,
): Promise<ServiceView[]> {
  const stack = await client.get<StackDetail>(stackRoute(await projectName(compose))).catch(ignoreNotFound);
  const oneOffs = (withOneOffs ? (stack?.oneOffs ?? []) : []).filter(
    ({ service }) => names.length === 0 || names.includes(service),
  );
  if (names.length === 0) return [...(stack?.tasks.filter(({ service }) => service) ?? []), ...oneOffs];
  const isDeployed = (name: string): boolean => stack?.tasks.some(({ service }) => service === name) === true;
  const others = names.filter((name) => isDeployed(name) || !oneOffs.some(({ service }) => service === name));
  const chosen =
    others.length === 0
      ? undefined
      : await (await import('./other-file.ts')).deployedAmong(client, await loadOptions(compose), others);
  if (chosen === undefined) return oneOffs;
  return [...(stack ? servicesOf(stack, chosen) : await listServices(client, compose, chosen)), ...oneOffs];
}

export function psCommand(compose: Command): void {
  const command = wideOption(compose.command('ps [service...]'))
    .description("list the project's replicas")
    .addOption(templateOption())
    .option('-q, --quiet', "only container ids, or the task's id where there is no container")
    .option('-f, --filter <key=value>', 'filter rows (repeatable)', collect, [])
    .option('--no-trunc', 'do not truncate output')
    .option('-a, --all', 'include stopped and finished ones, and those of compose run')
    .option('--status <status>', `only replicas with this status (repeatable): ${STATUSES.join(', ')}`, collect, [])
    .option('--services', 'only service names')
    .option('--orphans', 'accepted for compatibility: orphans are always listed');
  clientAction(command, async (client, names: string[], flags: PsFlags) => {
    const tasks = await listTasks(client, compose, names, flags.all === true);
    const rows = replicasOf(tasks).map((replica) => {
      const { task, name: _, ...slot } = replica;
      const { id, name, service, image, ingress, loopbackPorts, publishedOn, domains } = task;
      return {
        ...containerFields(replica, flags.trunc !== false),
        id,
        name,
        service,
        image,
        ingress,
        ...(loopbackPorts && { loopbackPorts }),
        ...(publishedOn && { publishedOn }),
        ...(domains && { domains }),
        ...slot,
      };
    });
    const items = selectRows(rows, flags);
    if (flags.services) {
      for (const name of new Set(items.map(({ service }) => service))) print(name);
      return;
    }
    if (isTemplate(flags.format) && !flags.quiet) return printTemplate(flags.format, CONTAINER_TITLES, items);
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
      ({ id, handle }) => (handle === '' || handle.startsWith('pid:') ? id : handle),
      { ...flags, format: flags.quiet ? 'table' : (flags.format ?? 'table'), filter: [] },
    );
  });
}

export function lsCommand(compose: Command): void {
  const command = listOptions(compose.command('ls'))
    .description("list the cluster's projects")
    .option('-a, --all', 'accepted for compatibility: stopped projects are always listed');
  clientAction(command, async (client, flags: ListOptions) => {
    const listing = await client.get<Listing<StackView>>('/v1/stacks');
    if (flags.format === 'json' && !flags.quiet) {
      const stacks = applyFilters(listing.items, flags.filter);
      return print(
        JSON.stringify(stacks.map((one) => ({ Name: one.name, Status: one.status, ConfigFiles: one.source, ...one }))),
      );
    }
    printList(
      listing,
      [
        { title: 'NAME', value: ({ name }) => name },
        { title: 'STATUS', value: ({ status }) => status },
        ...(listing.items.some(({ copyOf }) => copyOf) ? [TEST_STACK_OF] : []),
        { title: 'UPDATED', value: ({ updatedAt }) => age(updatedAt) },
        { title: 'CONFIG FILES', value: ({ source }) => source, width: 80 },
      ],
      ({ name }) => name,
      flags,
    );
  });
}
