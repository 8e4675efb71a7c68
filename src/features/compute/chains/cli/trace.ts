import { Argument, type Command, Option } from 'commander';
import { toCsv } from '#model/csv.ts';
import { TaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { clientAction, whole, wideOption } from '#terminal/command.ts';
import { print, printList, printTable, printWarnings } from '#terminal/output.ts';
import { AGE_OR_DATE, readsBounds } from '#terminal/point-in-time.ts';
import { chainClient } from '../client.ts';
import { HandlerProcInfo, PacketInfo, type RecordsQuery, type TracedPacket, type TraceView } from '../model/views.ts';
import { milliseconds, sessionOption } from './options.ts';

const BAR_WIDTH = 40;
const TABLES = { packet_info: PacketInfo, proc_info: HandlerProcInfo };

function bar({ offsetMs, linkMs, queueMs, processMs }: TracedPacket['steps'][number], totalMs: number): string {
  const column = (ms: number) => Math.min(BAR_WIDTH - 1, Math.round((ms / Math.max(totalMs, 0.001)) * BAR_WIDTH));
  return ''
    .padEnd(column(offsetMs - linkMs))
    .padEnd(column(offsetMs), '-')
    .padEnd(column(offsetMs + queueMs), '.')
    .concat('#')
    .padEnd(column(offsetMs + queueMs + processMs), '#');
}

function printWaterfall({ sequence, entry, status, error, attempts, totalMs, steps }: TracedPacket): void {
  const tries = attempts > 1 ? `, ${attempts} attempts` : '';
  print(
    escapeLine(
      `Packet ${sequence} from ${entry}: ${status} after ${milliseconds(totalMs)}${tries}${error && `: ${error}`}`,
    ),
  );
  if (steps.length === 0) return;
  printTable(
    [
      { title: 'HANDLER', value: (step) => step.handler },
      { title: 'MACHINE', value: (step) => step.node },
      { title: 'LINK (-)', value: (step) => milliseconds(step.linkMs) },
      { title: 'QUEUE (.)', value: (step) => milliseconds(step.queueMs) },
      { title: 'PROCESS (#)', value: (step) => milliseconds(step.processMs) },
      { title: 'WATERFALL', priority: 'high', value: (step) => `|${bar(step, totalMs).padEnd(BAR_WIDTH)}|` },
    ],
    steps,
  );
}

function printTrace({ counts, packets, handlers, bottleneck }: TraceView, isSelected: boolean): void {
  const { accepted, completed, failed, dropped, retried } = counts;
  print(`${accepted} packets: ${completed} ok, ${failed} failed, ${dropped} dropped; ${retried} retries\n`);
  const newest = [packets.find(({ status }) => status === 'ok'), packets.find(({ status }) => status === 'failed')];
  const shown = isSelected ? packets : newest.filter((packet) => packet !== undefined);
  if (packets.length === 0) print('No packet is recorded. Records need telemetry, and are kept for an hour.');
  for (const packet of shown) {
    printWaterfall(packet);
    print('');
  }
  if (bottleneck === null) return;
  printTable(
    [
      { title: 'HANDLER', value: (row) => row.handler },
      { title: 'VARIANT', value: (row) => row.variant },
      { title: 'PACKETS', value: (row) => String(row.packets) },
      { title: 'LINK P50', value: (row) => milliseconds(row.linkMs) },
      { title: 'QUEUE P50', value: (row) => milliseconds(row.queueMs) },
      { title: 'PROCESS P50', value: (row) => milliseconds(row.processMs) },
      { title: 'P95', value: (row) => milliseconds(row.processP95Ms) },
      { title: 'MAX RATE', value: (row) => `${row.maxRate}/s` },
    ],
    handlers,
  );
  print(escapeLine(`Bottleneck: ${bottleneck.reason}`));
}

export function traceCommand(chain: Command): void {
  const trace = wideOption(chain.command('trace <chain>'))
    .description('show a waterfall of the newest packet and the bottleneck, or the rows of a table')
    .addArgument(new Argument('[table]').choices(Object.keys(TABLES)))
    .addOption(sessionOption())
    .option('--sequence <number>', 'only this packet', whole(1))
    .option('-n, --limit <count>', 'newest packets (default: 100), or rows of proc_info', whole(1, 1000))
    .option('--handler <name>', 'with a table: only this handler')
    .option('--since <when>', `with a table: ${AGE_OR_DATE}`)
    .addOption(new Option('--format <format>', 'csv needs a table').choices(['table', 'json', 'csv']).default('table'));
  clientAction(
    readsBounds(trace),
    async (
      client,
      name: string,
      table: keyof typeof TABLES | undefined,
      options: RecordsQuery & { format: string },
    ) => {
      const { session, sequence, limit, handler, since, format } = options;
      const api = chainClient(client);
      const warn = (names: readonly string[]) =>
        printWarnings(names.map((node) => `${node} does not answer; its records come from a second copy`));
      if (table === undefined) {
        if (format === 'csv' || handler !== undefined || since !== undefined)
          throw new TaskOrgError('invalid_input', '--handler, --since and --format csv need packet_info or proc_info');
        const view = await api.trace(name, { session, sequence, limit });
        if (format === 'json') print(JSON.stringify(view));
        else printTrace(view, sequence !== undefined);
        return warn(view.unreachable);
      }
      if (table === 'proc_info' && sequence !== undefined)
        throw new TaskOrgError('invalid_input', '--sequence: only packet_info has sequence numbers');
      const query = { session, sequence, limit, handler, since };
      const page = await (table === 'packet_info' ? api.packetInfo(name, query) : api.procInfo(name, query));
      const items: readonly Record<string, unknown>[] = page.items;
      const names = Object.keys(TABLES[table].properties);
      const columns = names.map((key) => ({
        title: key.toUpperCase(),
        value: (row: (typeof items)[number]) => String(row[key] ?? '-'),
      }));
      if (format === 'csv') process.stdout.write(toCsv(names, items));
      else printList({ items }, columns, () => '', { format });
      warn(page.unreachable);
      if (page.truncated && limit === undefined) printWarnings(['older rows were left out; use --limit or --handler']);
    },
  );
}
