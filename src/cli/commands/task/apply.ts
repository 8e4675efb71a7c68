import type { Command } from 'commander';
import { readInput } from '#adapters/host/text-file.ts';
import { applyCompose, isComposeText } from '#features/applications/compose/client.ts';
import { waitForUpdate } from '#features/applications/rolling-updates/client.ts';
import type { ChangeView, SubmitView, TaskView } from '#services/api/schemas.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { fetchHistoryLoss, warnAndAsk, YES_TO_LOSS } from '#terminal/history-loss.ts';
import { type Listing, print, printWarnings } from '#terminal/output.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { readDocuments } from './documents.ts';
import { waitForTask } from './wait.ts';

export function applyCommand(program: Command): void {
  const command = program
    .command('apply')
    .description('create or update tasks from a file, and start those that are stopped')
    .requiredOption('-f, --file <file>', 'task documents in YAML or JSON, or a Compose file; - for standard input')
    .option('--wait', 'return only when all tasks have run for a second, or ended')
    .option('--wait-timeout <duration>', 'timeout for --wait, and for an update without progress', wholeSeconds(1), 60)
    .option('-y, --yes', YES_TO_LOSS);
  command.addHelpText(
    'after',
    examples('task-org apply -f web.yaml --wait', 'cat web.yaml db.yaml | task-org apply -f -'),
  );
  clientAction(
    command,
    async (client, options: { file: string; wait?: boolean; waitTimeout: number; yes?: boolean }) => {
      const ids: string[] = [];
      const updated: string[] = [];
      const text = await readInput(options.file);
      if (isComposeText(text)) return applyCompose(client, text, options);
      const documents = await readDocuments(options.file, text);
      // GET /v1/tasks/NAME also matches ids, and could return an unrelated task.
      const { items } = await client.get<Listing<TaskView>>('/v1/tasks?all=true');
      const byName = new Map(items.map((task) => [task.name, task]));
      const losses: string[] = [];
      for (const document of documents) losses.push(...((await fetchHistoryLoss(client, document)) ?? []));
      await warnAndAsk(losses, 'Apply the file?', options.yes);
      for (const document of documents) {
        const name = (document as { name?: string }).name ?? '';
        const existing = byName.get(name);
        let done = 'created';
        if (existing) {
          const change = await client.json<ChangeView>('PUT', `/v1/tasks/${existing.id}`, document);
          printWarnings(
            change.warnings?.filter((one) => losses.length === 0 || !change.endsHistory?.includes(one)) ?? [],
          );
          done = change.changed ? 'updated' : 'unchanged';
          const { update } = done === 'updated' ? await client.get<TaskView>(`/v1/tasks/${existing.id}`) : existing;
          const isUnfinished = update?.status === 'updating' || update?.status === 'paused';
          if (isUnfinished || update?.revision !== existing.update?.revision) updated.push(existing.id);
          if (existing.desired === 'stopped') {
            await client.json('POST', `/v1/tasks/${existing.id}/start`);
            done = done === 'updated' ? 'updated and started' : 'started';
          }
        }
        const { id, replicationWarnings = [] }: Pick<SubmitView, 'id' | 'replicationWarnings'> =
          existing ?? (await client.json<SubmitView>('POST', '/v1/tasks', document));
        // The other warnings are for people who come from docker run.
        printWarnings(replicationWarnings);
        ids.push(id);
        print(`${name} ${done}`);
      }
      for (const id of updated) await waitForUpdate(client, id, options.waitTimeout * 1000);
      if (options.wait) for (const id of ids) await waitForTask(client, id, options.waitTimeout * 1000);
    },
  );
}
