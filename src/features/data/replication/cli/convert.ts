import { type Command, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { describeSpacePlan } from '#core/backup/space-needs.ts';
import { TaskOrgError } from '#model/errors.ts';
import { REPLICATED_BACKUP_EVERY_MS, SIZE_SLACK_BYTES } from '#model/task-replication.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { describeProgress } from '#services/api/copies-text.ts';
import type { SlotView, TaskView } from '#services/api/schemas.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { bytes, note, print, printWarnings } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import { addReplicationOptions, type ReplicationOptions, replicationDocument } from './options.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { waitForUpdate } from '#features/applications/rolling-updates/client.ts';
import type { ConvertView } from '../routes/convert.ts';

const POLL_MS = 200;
const PROGRESS_EVERY_MS = 10_000;
const GROWTH_MS = 30_000;

export interface ConvertOptions extends ReplicationOptions {
  readonly to: 'sync' | 'none';
  readonly detach?: boolean;
  readonly waitTimeout: number;
}

export function convertCommand(volume: Command): void {
  const command = volume
    .command('convert <task>')
    .description("turn replication of a task's volumes on or off with one restart, or change its settings")
    .addOption(new Option('--to <mode>', 'replication afterwards').choices(['sync', 'none']).default('sync'));
  addReplicationOptions(command)
    .option('-d, --detach', 'do not wait for the restart and for the copies to be in sync')
    .option('--wait-timeout <duration>', 'give up waiting after this time without progress', wholeSeconds(1), 600)
    .addHelpText(
      'after',
      examples(
        'task-org volume convert db',
        'task-org volume convert db --replication-copies 3',
        'task-org volume convert db --to none',
      ),
    );
  clientAction(command, convert);
}

export async function convert(client: ApiClient, named: string, options: ConvertOptions): Promise<void> {
  const change = (task: string, dryRun: boolean): Promise<ConvertView> =>
    client.json('PUT', `/v1/tasks/${encodeURIComponent(task)}/replication?dryRun=${dryRun}`, {
      replication: replicationDocument(options.to, options),
    });
  // A refusal should come before minutes of copying.
  const plan = await change(named, true);
  printWarnings(plan.warnings);
  for (const line of describeSpacePlan(plan.space)) note(line);
  const task = await client.get<TaskView & { spec: TaskSpec }>(`/v1/tasks/${plan.id}`);
  const isRunning = task.desired === 'running' && task.slots.length > 0;
  if (plan.action === 'convert' && isRunning) await prepare(client, task.spec, plan);
  const result = await change(plan.id, false);
  const { name, action, replication } = result;
  const setting = replication
    ? `replicated (copies ${replication.copies}, minCopies ${replication.minCopies})`
    : 'not replicated';
  if (action === 'unchanged' && !(replication && isRunning)) return print(`${name} is unchanged: ${setting}`);
  if (!isRunning) return print(`${name} does not run; from its next start it is ${setting}`);
  if (options.detach) return print(`${name} is set to be ${setting}; task-org volume ls shows the progress`);
  const timeoutMs = options.waitTimeout * 1000;
  if (action === 'convert') await waitForUpdate(client, result.id, timeoutMs);
  const slots = await waitUntilReady(client, result, timeoutMs);
  print(`${name} ${action === 'convert' ? 'was restarted and ' : ''}is ${setting}`);
  for (const slot of slots) if (slot.replication) print(`${name}.${slot.slot}: ${describe(slot)}`);
  if (action === 'adjust' && options.replicationSize !== undefined) await reportSize(client, result);
}

/** Waits until each volume has grown, or says why it has not. */
async function reportSize(client: ApiClient, { id, name, replication }: ConvertView): Promise<void> {
  const wanted = (replication?.sizeBytes ?? 0) - SIZE_SLACK_BYTES;
  for (const poll = new Poll(POLL_MS, GROWTH_MS); ; await poll.pause()) {
    const { slots } = await client.get<TaskView>(`/v1/tasks/${id}`);
    const sizes = slots.map(({ slot, replication: seen }) => ({
      slot,
      size: seen?.sizeBytes ?? 0,
      error: seen?.error,
    }));
    if (!poll.isOverdue && sizes.some(({ size, error }) => size < wanted && !error)) continue;
    for (const { slot, size, error } of sizes)
      if (size >= wanted) print(`${name}.${slot}: its size is ${bytes(size)}`);
      else printWarnings([`${name}.${slot}: ${error || 'it has not grown yet; see task-org volume ls'}`]);
    if (sizes.some(({ size }) => size < wanted)) process.exitCode = 1;
    return;
  }
}

/** Fills the new form of the data while the task runs, so that the restart only has to bring it up to date. */
async function prepare(client: ApiClient, spec: TaskSpec, { id, name, replication }: ConvertView): Promise<void> {
  if (spec.backup === undefined) {
    await client.json('PUT', `/v1/tasks/${id}/backup`, { backup: `${REPLICATED_BACKUP_EVERY_MS}ms` });
    note(`${name}: backups are now on, because the data is carried over through one`);
  }
  note(`${name}: copying its data while it runs`);
  const since = performance.now();
  const report = (): void => note(`${name}: still copying after ${Math.round((performance.now() - since) / 1000)} s`);
  const timer = setInterval(report, PROGRESS_EVERY_MS);
  const body = replication ? { to: 'sync', sizeBytes: replication.sizeBytes } : { to: 'none' };
  await client.json('POST', `/v1/tasks/${id}/replication/prepare`, body).finally(() => clearInterval(timer));
}

function describe({ state, error, replication }: SlotView): string {
  if (state !== 'running' || replication === undefined) return error ? `${state}: ${error}` : state;
  if (replication.state === 'in-sync') return `in sync on ${replication.inSync.join(', ')}`;
  const progress = describeProgress(replication);
  return [replication.state.replace('-', ' '), progress || replication.reason].filter(Boolean).join(': ');
}

/** With too few machines the volume never gets in sync, so it is ready once each of them has a copy. */
function isReady({ state, replication: seen }: SlotView, { replication, machines }: ConvertView): boolean {
  if (state === 'finished') return true;
  if (state !== 'running' || replication === undefined) return state === 'running';
  if (seen?.state === 'degraded') return machines < replication.copies && seen.inSync.length >= machines;
  return seen?.state === 'in-sync';
}

async function waitUntilReady(client: ApiClient, result: ConvertView, timeoutMs: number): Promise<SlotView[]> {
  const { id, name } = result;
  const hint = `task-org why ${name}; task-org volume ls`;
  for (const poll = new Poll(POLL_MS, timeoutMs); ; await poll.pause()) {
    const { slots, state, error, desired } = await client.get<TaskView>(`/v1/tasks/${id}`);
    const waiting = slots.filter((slot) => !isReady(slot, result));
    if (waiting.length === 0) return slots;
    if (state === 'failed' || desired !== 'running')
      throw new TaskOrgError('runtime_failed', `${name} has the new setting, but is ${state}${error && `: ${error}`}`, {
        hint,
      });
    const progress = waiting.map((slot) => `${name}.${slot.slot}: ${describe(slot)}`).join('; ');
    if (poll.isNew(progress)) {
      note(progress);
      poll.restart();
    }
    if (poll.isOverdue)
      throw new TaskOrgError(
        'timeout',
        `${progress}: no progress for ${timeoutMs / 1000} s; the conversion continues`,
        {
          hint,
        },
      );
  }
}
