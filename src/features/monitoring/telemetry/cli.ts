import { Argument, type Command, Option } from 'commander';
import { queryString } from '#client/query-string.ts';
import { toCsv } from '#model/csv.ts';
import { clientAction, examples, whole, wideOption } from '#terminal/command.ts';
import { bytes, printList, printWarnings, time } from '#terminal/output.ts';
import { AGE_OR_DATE, readsBounds } from '#terminal/point-in-time.ts';
import { MAX_ROWS, TABLES, type Table, type TelemetryPage, type TelemetryQuery } from './schemas.ts';

type Row = Record<string, string | number | null>;
const LEADING = ['timestamp', 'node', 'task', 'handler_ID'];

function show(column: string, value: Row[string] = null): string {
  if (value === null) return '-';
  if (column === 'timestamp') return time(Number(value) * 1000, 'second');
  return column === 'mem_total' || column === 'mem_used' ? bytes(Number(value)) : String(value);
}

export function telemetryCommand(program: Command): void {
  const command = wideOption(program.command('telemetry'))
    .description('show the resource usage of machines (sys_info) or replicas (proc_info) over time')
    .addArgument(new Argument('[table]', 'default: sys_info, or proc_info with --task').choices(Object.keys(TABLES)))
    .option('--node <node>', 'only this machine, alive or not')
    .option('--task <task>', 'only this task')
    .option('--since <when>', `${AGE_OR_DATE} (default: 15m)`)
    .option('--until <when>', 'an age or a date, as for --since (default: now)')
    .addOption(new Option('--resolution <step>', 'default: the finest that is kept').choices(['raw', '1m', '15m']))
    .option('-n, --limit <rows>', 'only the newest rows', whole(1, MAX_ROWS))
    .addOption(new Option('--format <format>', 'output format').choices(['table', 'json', 'csv']).default('table'))
    .addHelpText(
      'after',
      examples('task-org telemetry --node node2', 'task-org telemetry --task web --since 6h --format csv'),
    );
  clientAction(
    readsBounds(command),
    async (client, named: Table | undefined, options: Omit<TelemetryQuery, 'format'> & { format: string }) => {
      const { node, task, since, until, resolution, limit, format } = options;
      const table = named ?? (task === undefined ? 'sys_info' : 'proc_info');
      const page = await client.get<TelemetryPage<Row>>(
        `/v1/telemetry/${table}${queryString({ node, task, since, until, resolution, limit })}`,
      );
      const all = Object.keys(TABLES[table].properties);
      // The table leaves out ids, and sensors that no machine has.
      const columns = [...new Set([...LEADING, ...all.filter((name) => !name.endsWith('_ID') && name !== 'replica')])]
        .filter(
          (name) => all.includes(name) && (LEADING.includes(name) || page.items.some((row) => row[name] !== null)),
        )
        .map((name) => ({ title: name.toUpperCase(), value: (row: Row) => show(name, row[name]) }));
      if (format === 'csv') process.stdout.write(toCsv(all, page.items));
      else printList(page, columns, (row) => String(row.timestamp), { format });
      printWarnings(page.unreachable.map((name) => `${name} does not answer; its rows come from a second copy`));
      if (page.truncated && page.items.length !== limit)
        printWarnings(['older rows were left out; use --until, --node or --resolution']);
    },
  );
}
