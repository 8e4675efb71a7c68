import type { Command } from 'commander';
import { TaskOrgError } from '../../../model/errors.ts';
import type { DrillView, VolumeView } from '../../../services/api/schemas-data.ts';
import { examples, formatOption, withClient } from '../../../terminal/command.ts';
import { bytes, type Column, type Listing, printList } from '../../../terminal/output.ts';

const seconds = (ms: number): string => (ms === 0 ? '-' : `${(ms / 1000).toFixed(1)} s`);

const COLUMNS: readonly Column<DrillView>[] = [
  { title: 'TASK', value: (d) => d.set },
  { title: 'DRILL', value: (d) => (d.ok ? 'passed' : 'FAILED') },
  { title: 'ON', value: (d) => d.node },
  { title: 'DATA', value: (d) => bytes(d.sizeBytes) },
  { title: 'RESTORED IN', value: (d) => seconds(d.restoreMs) },
  { title: 'WELL AFTER', value: (d) => seconds(d.startMs) },
  { title: 'ERROR', value: (d) => d.error },
];

export function drillCommand(program: Command): void {
  const command = program
    .command('drill <task>')
    .description(
      'prove that a task would come back: start a temporary replica from its newest backup on another machine',
    )
    .option('--on <node>', 'machine to use (default: where the task would fail over)')
    .addOption(formatOption('table, or json (one object a line)'));
  command.addHelpText(
    'after',
    `
The task goes on undisturbed. The replica reaches nothing and nobody: it has a network of its own, publishes no
port, and all of it is removed afterwards. It passes when its health check does; without one it has to stay up
for 3 seconds, or, where restart is "no", to end with exit code 0.
${examples('task-org drill db', 'task-org drill db --on node3', 'task-org drill web.1 --format json')}`,
  );
  command.action(
    withClient(command, async (client, task: string, { on, format }: { on?: string; format?: string }) => {
      const { items } = await client.get<Listing<VolumeView>>(`/v1/volumes?task=${encodeURIComponent(task)}`);
      const done: DrillView[] = [];
      try {
        for (const { id } of items)
          done.push(
            await client.json('POST', `/v1/volumes/${encodeURIComponent(id)}/drill`, on === undefined ? {} : { on }),
          );
      } finally {
        if (done.length > 0) printList({ items: done }, COLUMNS, (d) => d.set, format === undefined ? {} : { format });
      }
      const failed = done.filter((d) => !d.ok).length;
      if (failed > 0)
        throw new TaskOrgError('refused', `${failed} of ${done.length} would not have come back`, {
          hint: `task-org backup verify ${task} says whether it is the data`,
        });
    }),
  );
}
