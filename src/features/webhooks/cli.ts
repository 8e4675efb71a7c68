import type { Command } from 'commander';
import { readTextFile } from '../../adapters/host/text-file.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { clientAction, collect, examples, listOptions } from '../../terminal/command.ts';
import { type Column, type ListOptions, print, printList } from '../../terminal/output.ts';
import { ALERT_TYPES, type WebhookView } from './model.ts';

const COLUMNS: Column<WebhookView>[] = [
  { title: 'NAME', value: ({ name }) => name },
  { title: 'RECEIVER', value: ({ origin }) => origin },
  { title: 'EVENTS', value: ({ events }) => events.join(',') },
];

export function webhookCommands(program: Command): void {
  const group = program.command('webhook').description('send alerts to other services');
  const add = group
    .command('add <name> <url>')
    .description('post alerts to a URL as JSON')
    .option('--event <type>', `only these (repeatable): ${ALERT_TYPES.join(', ')}`, collect, [])
    .option('--secret-file <file>', 'sign each alert with the key in this file')
    .addHelpText('after', examples('task-org webhook add chat https://chat.example.org/hooks/KEY'));
  clientAction(
    add,
    async (client, name: string, url: string, { event, secretFile }: { event: string[]; secretFile?: string }) => {
      const wrong = event.find((one) => !ALERT_TYPES.some((type) => type === one));
      if (wrong !== undefined)
        throw new TaskOrgError('invalid_input', `--event ${wrong}: expected one of ${ALERT_TYPES.join(', ')}`);
      const secret = secretFile && readTextFile(secretFile).trim();
      await client.json('POST', '/v1/webhooks', {
        name,
        url,
        secret,
        ...(event.length > 0 && { events: [...new Set(event)] }),
      });
      print(name);
    },
  );
  const ls = listOptions(group.command('ls').description('list webhooks')).addHelpText(
    'after',
    examples('task-org webhook ls'),
  );
  clientAction(ls, async (client, options: ListOptions) =>
    printList<WebhookView>(await client.get('/v1/webhooks'), COLUMNS, ({ name }) => name, options),
  );
  for (const [verb, description, method, suffix] of [
    ['rm', 'remove a webhook', 'DELETE', ''],
    ['test', 'send a test alert', 'POST', '/test'],
  ] as const) {
    const command = group
      .command(`${verb} <name>`)
      .description(description)
      .addHelpText('after', examples(`task-org webhook ${verb} chat`));
    clientAction(command, async (client, name: string) => {
      await client.json(method, `/v1/webhooks/${encodeURIComponent(name)}${suffix}`);
      print(name);
    });
  }
}
