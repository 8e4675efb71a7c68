import type { Command } from 'commander';
import type { WhyView } from '../../../services/api/schemas.ts';
import { clientAction, examples, formatOption } from '../../../terminal/command.ts';
import { print, time } from '../../../terminal/output.ts';

export function whyCommand(program: Command): void {
  const command = program
    .command('why <task>')
    .description("explain a task's placement, restarts and failovers")
    .addOption(formatOption('table (plain text), or json'));
  command.addHelpText('after', examples('task-org why web', 'task-org why web --format json'));
  clientAction(command, async (client, task: string, options: { format?: string }) => {
    const why = await client.get<WhyView>(`/v1/tasks/${encodeURIComponent(task)}/why`);
    if (options.format === 'json') return print(JSON.stringify(why));
    print(`${why.name}: ${why.now}`);
    for (const r of why.rejections) print(`  - ${r}`);
    for (const line of why.faults ?? []) print(`fault of ${line}`);
    if (why.backup) print(`backup: ${why.backup}`);
    for (const line of why.replication ?? []) print(line);
    for (const d of why.decisions) {
      print(
        `${time(d.at)}  #${d.index}  ${d.what}${d.node ? ` ${d.what === 'assigned' ? 'to' : 'on'} ${d.node}` : ''}${d.generation ? `, generation ${d.generation}` : ''} (${d.slot < 0 ? 'whole task' : `slot ${d.slot}`}), by ${d.by}`,
      );
      if (d.reason) print(`    ${d.reason}`);
      for (const e of d.evidence) print(`    - ${e}`);
    }
  });
}
