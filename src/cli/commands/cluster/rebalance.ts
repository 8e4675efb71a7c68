import type { Command } from 'commander';
import type { ApiClient } from '../../../client/api-client.ts';
import type { MoveView } from '../../../features/rollout/schemas.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import type { TaskView } from '../../../services/api/schemas.ts';
import { clientAction, examples, formatOption, wideOption } from '../../../terminal/command.ts';
import { MOVE_TIMEOUT_S, move } from '../../../terminal/move.ts';
import { type Column, type Listing, note, printList } from '../../../terminal/output.ts';
import { Poll } from '../../../terminal/poll.ts';
import { wholeSeconds } from '../../../terminal/time-options.ts';

const POLL_MS = 200;

const COLUMNS: readonly Column<MoveView>[] = [
  { title: 'REPLICA', value: ({ task, slot }) => `${task}.${slot}` },
  { title: 'FROM', value: ({ from }) => from },
  { title: 'TO', value: ({ to }) => to },
];

export function rebalanceCommand(cluster: Command): void {
  const command = wideOption(cluster.command('rebalance'))
    .description('spread replicas evenly, for example onto a machine that has returned')
    .option('--dry-run', 'only list the moves')
    .option('--timeout <duration>', 'maximum wait for each move', wholeSeconds(1), MOVE_TIMEOUT_S)
    .addOption(formatOption('with --dry-run: table, or json (one object a line)'));
  command.addHelpText('after', examples('task-org cluster rebalance --dry-run', 'task-org cluster rebalance'));
  clientAction(command, async (client, options: { dryRun?: boolean; timeout: number; format: string }) => {
    const plan = await client.get<Listing<MoveView>>('/v1/cluster/rebalance');
    if (plan.items.length === 0) return note('no move would improve the balance');
    if (options.dryRun) return printList(plan, COLUMNS, ({ task }) => task, options);
    for (const one of plan.items) {
      await move(client, one.task, one.slot, { to: one.to, timeout: options.timeout });
      await untilHealthy(client, one, options.timeout);
    }
  });
}

async function untilHealthy(client: ApiClient, { task, slot, to }: MoveView, seconds: number): Promise<void> {
  for (const poll = new Poll(POLL_MS, seconds * 1000); !poll.isOverdue; await poll.pause()) {
    const now = (await client.get<TaskView>(`/v1/tasks/${encodeURIComponent(task)}`)).slots[slot];
    if (now?.state === 'running' && ['none', 'healthy'].includes(now.health)) return;
  }
  throw new TaskOrgError('timeout', `${task}.${slot} is not healthy on ${to}; nothing else is moved`, {
    hint: `task-org why ${task}`,
  });
}
