import { type Command, Option } from 'commander';
import { readTextFile } from '../../adapters/host/text-file.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { clientAction, collect, examples, listOptions } from '../../terminal/command.ts';
import { type Column, type ListOptions, print, printList, printWarnings } from '../../terminal/output.ts';
import { guessFormat } from './formats.ts';
import { ALERT_TYPES, CHAT_FORMATS, type ChatFormat, type WebhookView } from './model.ts';

interface AddOptions {
  readonly event: string[];
  readonly format?: ChatFormat | 'json';
  readonly secretFile?: string;
}

const COLUMNS: Column<WebhookView>[] = [
  { title: 'NAME', value: ({ name }) => name },
  { title: 'RECEIVER', value: ({ origin }) => origin },
  { title: 'EVENTS', width: Infinity, value: ({ events }) => events.join(',') },
  { title: 'FORMAT', value: ({ format }) => format ?? 'json' },
];

export function webhookCommands(program: Command): void {
  const group = program.command('webhook').description('send alerts to other services');
  const add = group
    .command('add <name> <url>')
    .description('post alerts to a URL')
    .addOption(
      new Option('--format <format>', 'the body that the receiver expects (default: json)').choices([
        'json',
        ...CHAT_FORMATS,
      ]),
    )
    .option('--event <type>', `only these (repeatable): ${ALERT_TYPES.join(', ')}`, collect, [])
    .option('--secret-file <file>', 'sign each alert with the key in this file')
    .addHelpText(
      'after',
      examples(
        'task-org webhook add pager https://example.org/alerts',
        'task-org webhook add --format mattermost chat https://chat.example.org/hooks/KEY',
      ),
    );
  clientAction(add, async (client, name: string, url: string, { event, format, secretFile }: AddOptions) => {
    const wrong = event.find((one) => !ALERT_TYPES.some((type) => type === one));
    if (wrong !== undefined)
      throw new TaskOrgError('invalid_input', `--event ${wrong}: expected one of ${ALERT_TYPES.join(', ')}`);
    const secret = secretFile && readTextFile(secretFile).trim();
    await client.json('POST', '/v1/webhooks', {
      name,
      url,
      secret,
      ...(format !== 'json' && { format }),
      ...(event.length > 0 && { events: [...new Set(event)] }),
    });
    const guess = format === undefined ? guessFormat(url) : undefined;
    if (guess)
      printWarnings([
        `this looks like a ${guess} URL; run task-org webhook rm ${name}, and add it with --format ${guess}`,
      ]);
    print(name);
  });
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
