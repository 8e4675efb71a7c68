import { setTimeout as delay } from 'node:timers/promises';
import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import type { NodeView, StatsView } from '#services/api/schemas.ts';
import { clientAction, wideOption } from '#terminal/command.ts';
import { bytes, type Listing, print, printTable, printWarnings } from '#terminal/output.ts';
import type { ServiceView } from '../schemas.ts';
import { isTemplate, printTemplate, templateOption } from './format.ts';
import { isRunning, listServices, type Replica, replicasOf } from './replicas.ts';
import { decimalSize } from './sizes.ts';

const REFRESH_MS = 1000;
const CLEAR_SCREEN = '\u001b[H\u001b[2J';
const TITLES = {
  ID: 'CONTAINER ID',
  Name: 'NAME',
  CPUPerc: 'CPU %',
  MemUsage: 'MEM USAGE / LIMIT',
  MemPerc: 'MEM %',
  NetIO: 'NET I/O',
  BlockIO: 'BLOCK I/O',
  PIDs: 'PIDS',
  Node: 'NODE',
} as const;

/** Docker's fields, and the machine. */
type Row = Readonly<Record<keyof typeof TITLES | 'Container', string>>;

interface StatsFlags {
  readonly all?: boolean;
  readonly format: string;
  readonly stream: boolean;
  readonly trunc: boolean;
}

export function statsCommand(compose: Command): void {
  const command = wideOption(compose.command('stats [service...]'))
    .description('show the resource usage of replicas on all machines, until interrupted')
    .option('-a, --all', 'include replicas that do not run')
    .addOption(templateOption())
    .option('--no-stream', 'print one reading and exit')
    .option('--no-trunc', 'do not truncate container ids');
  clientAction(command, async (client, names: string[], flags: StatsFlags) => {
    for (; ; await delay(REFRESH_MS)) {
      await printReading(client, await listServices(client, compose, names), flags);
      if (!flags.stream) return;
    }
  });
}

async function printReading(client: ApiClient, tasks: readonly ServiceView[], flags: StatsFlags): Promise<void> {
  const [stats, nodes] = await Promise.all([
    client.get<Listing<StatsView>>('/v1/stats'),
    client.get<Listing<NodeView>>('/v1/nodes'),
  ]);
  const warnings: string[] = [];
  const rows = replicasOf(tasks)
    .filter((replica) => flags.all || isRunning(replica))
    .map((replica) => {
      const usage = stats.items.find(
        ({ task, slot, node }) => task === replica.task.name && slot === replica.slot && node === replica.node,
      );
      if (usage === undefined && isRunning(replica)) warnings.push(`${replica.name}: no reading from ${replica.node}`);
      const machineBytes = nodes.items.find(({ name }) => name === replica.node)?.memoryBytes ?? 0;
      return statsRow(replica, usage, machineBytes, flags.trunc);
    });
  if (flags.format === 'json') for (const row of rows) print(JSON.stringify(row));
  else if (isTemplate(flags.format)) printTemplate(flags.format, { ...TITLES, Container: 'CONTAINER' }, rows);
  else {
    if (flags.stream && process.stdout.isTTY) process.stdout.write(CLEAR_SCREEN);
    const columns = Object.entries(TITLES).map(([key, title]) => ({
      title,
      value: (row: Row) => row[key as keyof Row],
    }));
    printTable(columns, rows);
  }
  printWarnings(warnings);
}

function statsRow(
  { handle, name, node }: Replica,
  usage: StatsView | undefined,
  machineBytes: number,
  trunc: boolean,
): Row {
  const identity = { Container: handle, ID: trunc ? handle.slice(0, 12) : handle, Name: name, Node: node ?? '' };
  if (usage === undefined)
    return { ...identity, CPUPerc: '--', MemUsage: '-- / --', MemPerc: '--', NetIO: '--', BlockIO: '--', PIDs: '--' };
  const limitBytes = usage.memoryLimitBytes ?? machineBytes;
  const percent = (share: number): string => `${(share * 100).toFixed(2)}%`;
  return {
    ...identity,
    CPUPerc: percent(usage.cpuCores),
    MemUsage: `${bytes(usage.memoryBytes)} / ${bytes(limitBytes)}`,
    MemPerc: limitBytes > 0 ? percent(usage.memoryBytes / limitBytes) : '--',
    NetIO: `${decimalSize(usage.networkRxBytes)} / ${decimalSize(usage.networkTxBytes)}`,
    BlockIO: `${decimalSize(usage.diskReadBytes)} / ${decimalSize(usage.diskWriteBytes)}`,
    PIDs: `${usage.pids}`,
  };
}
