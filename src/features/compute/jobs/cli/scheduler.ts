import { Argument, type Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { formatDuration } from '#model/human-units.ts';
import { clientAction, examples, formatOption, whole } from '#terminal/command.ts';
import { bytes, print, printTable } from '#terminal/output.ts';
import { formatTable } from '#terminal/table.ts';
import { STRATEGIES } from '../model.ts';
import type { SchedulerView } from '../schemas.ts';
import { duration } from './options.ts';

function printScheduler(view: SchedulerView, format: string): void {
  if (format === 'json') {
    print(JSON.stringify(view));
    return;
  }
  const settings = formatTable([
    ['Strategy:', view.strategy],
    ['Wait time:', formatDuration(view.waitTimeMs)],
    ['Ageing:', `1 priority point per ${formatDuration(view.ageingMs)}`],
    ['Reserve after:', formatDuration(view.reserveAfterMs)],
    ['Retention:', `${formatDuration(view.retentionMs)}, at most ${view.maxFinished} finished jobs`],
    ['Jobs:', `${view.queued} queued (at most ${view.maxQueued}), ${view.running} running, ${view.finished} finished`],
  ]);
  print(`${settings}\n`);
  printTable<SchedulerView['machines'][number]>(
    [
      { title: 'NODE', value: (one) => one.name },
      { title: 'CORES RESERVED', value: (one) => `${Number(one.usedCpus.toFixed(2))} / ${one.cpus}` },
      { title: 'MEMORY RESERVED', value: (one) => `${bytes(one.usedMemoryBytes)} / ${bytes(one.memoryBytes)}` },
    ],
    view.machines,
  );
}

export function schedulerCommands(program: Command): void {
  const scheduler = program.command('scheduler').description('show or change how jobs are scheduled');
  const show = scheduler
    .command('show')
    .description('show the settings, the queue and reserved resources')
    .addOption(formatOption('table or json'))
    .addHelpText('after', examples('task-org scheduler show'));
  clientAction(show, async (client, { format }: { format: string }) =>
    printScheduler(await client.get('/v1/scheduler'), format),
  );
  const set = scheduler
    .command('set')
    .description('change settings; queued and running jobs are kept')
    .addArgument(new Argument('[strategy]', 'how jobs are ordered and placed').choices(STRATEGIES))
    .option('--wait-time <duration>', 'how long new jobs are collected into a batch', duration)
    .option('--ageing <duration>', 'waiting this long adds one to a priority', duration)
    .option('--reserve-after <duration>', 'how long the first job of the queue may be overtaken', duration)
    .option('--retention <duration>', 'how long finished jobs are kept', duration)
    .option('--max-queued <jobs>', 'further submissions are answered with busy', whole(1))
    .option('--max-finished <jobs>', 'most finished jobs kept', whole(1))
    .addOption(formatOption('table or json'))
    .addHelpText('after', examples('task-org scheduler set best-fit-decreasing --wait-time 500ms'));
  clientAction(set, async (client, strategy: string | undefined) => {
    const { waitTime, ageing, reserveAfter, retention, maxQueued, maxFinished, format } = set.opts();
    const patch = {
      strategy,
      waitTimeMs: waitTime,
      ageingMs: ageing,
      reserveAfterMs: reserveAfter,
      retentionMs: retention,
      maxQueued,
      maxFinished,
    };
    if (Object.values(patch).every((value) => value === undefined))
      throw new TaskOrgError('invalid_input', 'expected a strategy or an option', {
        hint: 'task-org scheduler set --help',
      });
    printScheduler(await client.json('PUT', '/v1/scheduler', patch), format);
  });
}
