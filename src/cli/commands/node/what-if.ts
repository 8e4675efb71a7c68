import type { Command } from 'commander';
import type { LossView, WhatIfView } from '../../../services/api/schemas-data.ts';
import { examples, formatOption, withClient } from '../../../terminal/command.ts';
import { age, print, printTable } from '../../../terminal/output.ts';

const DATA: Readonly<Record<string, string>> = {
  none: 'has none',
  ready: 'is there',
  held: 'is there',
  elsewhere: 'fetched first',
  'only-there': 'ON THIS MACHINE ALONE',
};

const name = (l: LossView): string => `${l.task}.${l.slot}`;

export function whatIfCommand(program: Command): void {
  const command = program
    .command('what-if <node>')
    .description('what would be lost if a machine died now, and where its tasks would run')
    .addOption(formatOption('table, or json'));
  command.addHelpText('after', examples('task-org what-if node2', 'task-org what-if node2 --format json'));
  command.action(
    withClient(command, async (client, node: string, options: { format?: string }) => {
      const found = await client.get<WhatIfView>(`/v1/nodes/${encodeURIComponent(node)}/what-if`);
      if (options.format === 'json') return print(JSON.stringify(found));
      if (found.items.length === 0) print(`${found.node} runs nothing`);
      else
        printTable<LossView>(
          [
            { title: 'TASK', value: name },
            { title: 'WOULD RUN ON', value: (l) => l.runsOn ?? 'nowhere' },
            { title: 'AFTER', value: (l) => (l.expectedMs === null ? '-' : `${(l.expectedMs / 1000).toFixed(0)} s`) },
            { title: 'ITS DATA', value: (l) => DATA[l.data] ?? l.data },
            { title: 'AS OF', value: (l) => (l.data === 'none' ? '-' : age(l.recoveryPointAt) || 'never backed up') },
            { title: 'WHY', value: (l) => l.reason },
          ],
          found.items,
          false,
        );
      for (const l of found.items) for (const r of l.rejections) print(`  ${name(l)}: ${r}`);
      if (!found.majority) print('No majority of the voters would be left: exclusive tasks would wait, everywhere.');
      if (found.onlyThere.length > 0)
        print(`No other machine in reach has the data of: ${found.onlyThere.join(', ')} (not running).`);
    }),
  );
}
