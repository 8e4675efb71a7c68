import { mkdir, writeFile } from 'node:fs/promises';
import { dirname, extname, join } from 'node:path';
import { type Command, Option } from 'commander';
import { clientAction, examples } from '#terminal/command.ts';
import { logWriter } from '#terminal/log-output.ts';
import { note, print } from '#terminal/output.ts';
import { AGE_OR_DATE, readsBounds } from '#terminal/point-in-time.ts';
import { formatTable } from '#terminal/table.ts';
import { buildReport, type Report, reportCsv } from '../model/report.ts';
import { reportHtml, summaryTable } from '../model/report-html.ts';
import type { SchedulerView } from '../schemas.ts';
import { fetchJobs } from './requests.ts';

const RENDERERS = { csv: reportCsv, json: (report: Report) => `${JSON.stringify(report)}\n`, html: reportHtml };
type Format = keyof typeof RENDERERS;
const FORMATS = Object.keys(RENDERERS) as Format[];

export function reportCommand(parent: Command): void {
  const command = parent
    .command('report')
    .description('write wait, run and total times and utilisation as CSV, JSON and HTML')
    .option('-o, --output <path>', 'a directory for all three, or one .csv, .json or .html file (default: job-report)')
    .addOption(new Option('--format <format>', 'only this one; without --output, to standard output').choices(FORMATS))
    .option('--prefix <text>', 'only jobs whose name starts with it')
    .option('--since <when>', `only jobs submitted since ${AGE_OR_DATE}`)
    .addHelpText('after', examples('task-org job report --since 1h', 'task-org job report --format csv'));
  readsBounds(command);
  clientAction(
    command,
    async (client, options: { output?: string; format?: Format; prefix?: string; since?: number }) => {
      const { output = 'job-report', format, prefix, since = 0 } = options;
      const jobs = (await fetchJobs(client, prefix)).filter((job) => job.submittedAt >= since);
      const { machines } = await client.get<SchedulerView>('/v1/scheduler');
      const report = buildReport(jobs, new Map(machines.map(({ name, cpus }) => [name, cpus])));
      if (report.strategies.length === 0) note('warning: no matching job has finished');
      if (format && options.output === undefined)
        return logWriter(process.stdout, false)(Buffer.from(RENDERERS[format](report)));
      const only = format ?? FORMATS.find((one) => extname(output) === `.${one}`);
      print(formatTable(summaryTable(report)));
      for (const one of only ? [only] : FORMATS) {
        const path = only ? output : join(output, `report.${one}`);
        await mkdir(dirname(path), { recursive: true });
        await writeFile(path, RENDERERS[one](report));
        note(`wrote ${path}`);
      }
    },
  );
}
