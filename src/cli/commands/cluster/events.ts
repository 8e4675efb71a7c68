import { createInterface } from 'node:readline';
import type { Command } from 'commander';
import type { EventView } from '#services/api/schemas.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { print, time } from '#terminal/output.ts';
import { AGE_OR_DATE, readsBounds } from '#terminal/point-in-time.ts';

export function eventsCommand(program: Command): void {
  const command = program
    .command('events')
    .description('show cluster events')
    .option('-f, --follow', 'follow new events')
    .option('--since <when>', `only events since ${AGE_OR_DATE}`)
    .addOption(formatOption('table, or json (one object a line)'));
  command.addHelpText('after', examples('task-org events -f', 'task-org events --since 10m'));
  readsBounds(command);
  clientAction(command, async (client, options: { follow?: boolean; since?: number; format?: string }) => {
    const show = (e: EventView): void =>
      print(
        options.format === 'json'
          ? JSON.stringify(e)
          : `${time(e.at)}  ${e.type.padEnd(16)} ${e.subject}  ${e.message}`,
      );
    const path = `/v1/events?since=${options.since ?? 0}`;
    if (!options.follow) {
      for (const e of (await client.get<{ items: EventView[] }>(path)).items) show(e);
      return;
    }
    const response = await client.stream('GET', `${path}&follow=true`);
    for await (const line of createInterface({ input: response })) if (line !== '') show(JSON.parse(line) as EventView);
  });
}
