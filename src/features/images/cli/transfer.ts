import { createInterface } from 'node:readline';
import type { Command } from 'commander';
import type { ApiClient } from '../../../client/api-client.ts';
import { clientAction, examples, formatOption } from '../../../terminal/command.ts';
import { note, print } from '../../../terminal/output.ts';
import type { BringLine } from '../routes.ts';

interface Options {
  readonly format: string;
}

export function bringCommands(image: Command): void {
  const push = image
    .command('push <image> <node...>')
    .description('copy the newest build of an image to machines that lack it or have another one')
    .addOption(formatOption('table (plain text), or json (progress as one object per line)'));
  push.addHelpText('after', examples('task-org image push shop:3 node2 node3'));
  clientAction(push, async (client, name: string, nodes: string[], options: Options) => {
    await bring(client, { image: name, nodes }, options);
  });
  const pull = image
    .command('pull <image>')
    .description("copy the newest build of an image to this peer's machine, or pull it if no machine has one")
    .addOption(formatOption('table (plain text), or json (progress as one object per line)'));
  pull.addHelpText('after', examples('task-org image pull shop:3'));
  clientAction(pull, async (client, name: string, options: Options) => {
    await bring(client, { image: name }, options);
  });
}

async function bring(client: ApiClient, body: { image: string; nodes?: string[] }, options: Options): Promise<void> {
  const headers = { 'content-type': 'application/json' };
  const text = async function* (): AsyncGenerator<Uint8Array> {
    yield new TextEncoder().encode(JSON.stringify(body));
  };
  const response = await client.stream('POST', '/v1/images/bring', headers, text());
  for await (const line of createInterface({ input: response })) {
    if (line === '') continue;
    const progress = JSON.parse(line) as BringLine;
    if (progress.state === 'failed') process.exitCode = 1;
    if (options.format === 'json') print(line);
    else if (progress.state === 'there') print(`${progress.node}: ${progress.words}`);
    else note(`${progress.node}: ${progress.words}`);
  }
}
