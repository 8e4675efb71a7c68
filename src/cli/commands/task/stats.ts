import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import type { NodeLoad } from '#model/facts.ts';
import type { NodeView, StatsView } from '#services/api/schemas.ts';
import { clientAction, examples, listOptions, whole, wideOption } from '#terminal/command.ts';
import { bytes, type Column, type Listing, type ListOptions, print, printList, printTable } from '#terminal/output.ts';

const COLUMNS: readonly Column<StatsView>[] = [
  { title: 'TASK', value: (s) => s.task, width: 32 },
  { title: 'SLOT', value: (s) => String(s.slot) },
  { title: 'NODE', value: (s) => s.node, width: 24 },
  { title: 'CPU', priority: 'high', value: (s) => `${(s.cpuCores * 100).toFixed(1)}%` },
  {
    title: 'MEM / LIMIT',
    priority: 'high',
    value: (s) => `${bytes(s.memoryBytes)} / ${s.memoryLimitBytes === null ? '-' : bytes(s.memoryLimitBytes)}`,
  },
  { title: 'NET I/O', value: (s) => `${bytes(s.networkRxBytes)} / ${bytes(s.networkTxBytes)}` },
  { title: 'DISK I/O', value: (s) => `${bytes(s.diskReadBytes)} / ${bytes(s.diskWriteBytes)}` },
  { title: 'PIDS', value: (s) => String(s.pids) },
];
const REFRESH_MS = 2000;

const loadOf = ({ load }: NodeView): Partial<NodeLoad> => load ?? {};

async function showTop(client: ApiClient): Promise<void> {
  const [nodes, stats] = await Promise.all([
    client.get<Listing<NodeView>>('/v1/nodes'),
    client.get<Listing<StatsView>>('/v1/stats'),
  ]);
  printTable<NodeView>(
    [
      { title: 'NODE', value: (n) => n.name },
      { title: 'STATUS', value: (n) => n.status },
      { title: 'CPU', value: (n) => `${((loadOf(n).cpuUsage ?? 0) * 100).toFixed(0)}% of ${n.cpus}` },
      { title: 'MEM', value: (n) => `${bytes(loadOf(n).memoryUsedBytes ?? 0)} / ${bytes(n.memoryBytes)}` },
      { title: 'TEMP', value: (n) => loadOf(n).temperatureC?.toFixed(0).concat(' C') ?? '-' },
      { title: 'REPLICAS', value: (n) => String(n.copies) },
    ],
    nodes.items,
  );
  print('');
  printTable(
    COLUMNS,
    [...stats.items].sort((a, b) => b.cpuCores - a.cpuCores),
  );
}

export function statsCommand(program: Command): void {
  const stats = listOptions(program.command('stats').description('show resource usage of tasks on all machines'));
  stats.addHelpText('after', examples('task-org stats', 'task-org stats --filter node=node2'));
  clientAction(stats, async (client, options: ListOptions) =>
    printList(await client.get<Listing<StatsView>>('/v1/stats'), COLUMNS, (s) => s.task, options),
  );

  const top = wideOption(program.command('top'))
    .description('show live resource usage of machines and tasks')
    .option('-n, --iterations <n>', 'exit after this many refreshes', whole(1));
  top.addHelpText('after', examples('task-org top', 'task-org top -n 1'));
  clientAction(top, async (client, options: { iterations?: number }) => {
    const rounds = options.iterations ?? (process.stdout.isTTY ? Number.POSITIVE_INFINITY : 1);
    for (let i = 0; i < rounds; i++) {
      if (i > 0) await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
      if (process.stdout.isTTY && rounds > 1) process.stdout.write('\u001b[H\u001b[2J');
      await showTop(client);
    }
  });
}
