import { type Command, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { clientAction, collect, examples, formatOption } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { print } from '#terminal/output.ts';
import type { Choices } from '../model.ts';
import type { LinkDetail } from '../schemas.ts';
import { hasFailed, printStacks, stackRoute, untilSettled } from './listing.ts';
import { describePolicy, type PolicyOptions, policyFrom, policyOptions } from './policy-options.ts';

function printDetail(link: LinkDetail, withNext: boolean): void {
  const { repository, path, deployed, state, detail, next, policy, notes, difference } = link;
  const lines = [
    ['Folder', `${path} of ${repository}`],
    ['Deploys', describePolicy(policy)],
    ['Deployed', deployed ? `${deployed.id.slice(0, 7)} ${deployed.subject}` : 'nothing from git yet'],
    ['State', detail ? `${state}: ${detail}` : state],
    ...(withNext && next !== undefined ? [['Next', next]] : []),
    ...(link.grant?.access ?? []).map((entry) => ['Granted', entry]),
    ...notes.map((text) => ['Note', text]),
  ];
  for (const [title = '', text = ''] of lines) print(title.padEnd(10) + escapeLine(text));
  if (difference !== undefined) print(`\n${difference.trimEnd()}`);
}

interface ApproveOptions extends Choices {
  readonly yes?: boolean;
  readonly detach?: boolean;
}

async function approve(client: ApiClient, stack: string, options: ApproveOptions, isRetry: boolean): Promise<void> {
  const { yes, detach, force, now, deleteFiles, useProject, useCluster } = options;
  const link = await client.get<LinkDetail>(stackRoute(stack));
  if (isRetry && link.state !== 'failed')
    throw new TaskOrgError('refused', `stack ${stack} is ${link.state}, and has not failed`, {
      hint: `task-org git show ${stack}`,
    });
  if (!isRetry && !['deployed', 'deploying', 'missing'].includes(link.state)) {
    printDetail(link, false);
    await confirm(`Deploy this to ${stack}?`, yes);
  }
  await client.json('POST', `${stackRoute(stack)}/approve`, {
    digest: link.digest,
    force,
    now,
    deleteFiles,
    useProject,
    useCluster,
  });
  const view = await untilSettled(
    client,
    ({ repositories, items }) => ({
      repositories: repositories.filter(({ name }) => name === link.repository),
      items: items.filter((one) => one.stack === stack),
    }),
    !detach,
  );
  printStacks(view);
  if (hasFailed({ ...view, repositories: [] }) || view.items[0]?.state === 'held') process.exitCode = 1;
}

const outcomeOptions = (command: Command): Command =>
  command
    .option('--now', 'do not wait for the window')
    .option('--force', 'also take an image that would no longer find its volumes')
    .option('-d, --detach', 'do not wait for the update');

export function stackCommands(group: Command): void {
  const show = group
    .command('show <stack>')
    .description("show a stack's commit, and what a commit that waits would change")
    .addOption(formatOption('table (plain text), or json'))
    .addHelpText('after', examples('task-org git show shop'));
  clientAction(show, async (client, stack: string, { format }: { format: string }) => {
    const link = await client.get<LinkDetail>(stackRoute(stack));
    if (format === 'json') print(JSON.stringify(link));
    else printDetail(link, true);
  });
  const paths = (path: string, before: readonly string[] = []): string[] => collect(path, before);
  const approval = outcomeOptions(
    group.command('approve <stack>').description('review a commit that is held, and deploy it'),
  )
    .option('--delete-files', 'deliver binds even if that deletes many files')
    .option(
      '--use-project <path>',
      "replace a bind's whole mount by git's files; relative to the stack's folder",
      paths,
    )
    .option('--use-cluster <path>', "keep a bind's mount, and ignore what the commit changes in it", paths)
    .option('-y, --yes', 'do not ask for confirmation')
    .addHelpText('after', examples('task-org git approve shop'));
  clientAction(approval, (client, stack: string, options: ApproveOptions) => approve(client, stack, options, false));
  const retry = outcomeOptions(
    group.command('retry <stack>').description('try a commit again that has failed or was rolled back'),
  ).addHelpText('after', examples('task-org git retry shop'));
  clientAction(retry, (client, stack: string, options: ApproveOptions) => approve(client, stack, options, true));
  const policy = policyOptions(group.command('policy <stack>').description("set when one stack's commits are deployed"))
    .addOption(
      new Option('--reset', "use the repository's settings again").conflicts([
        'approval',
        'try',
        'schedule',
        'monitor',
        'waitTimeout',
      ]),
    )
    .addHelpText(
      'after',
      examples('task-org git policy shop --approval', "task-org git policy shop --schedule '0 4 * * *'"),
    );
  clientAction(policy, async (client, stack: string, options: PolicyOptions & { reset?: boolean }) => {
    await client.json('PUT', `${stackRoute(stack)}/policy`, { policy: options.reset ? null : policyFrom(options) });
    print(
      escapeLine(
        `commits of ${stack} are deployed ${describePolicy((await client.get<LinkDetail>(stackRoute(stack))).policy)}`,
      ),
    );
  });
  const unlink = group
    .command('unlink <stack>')
    .description('keep a stack that git no longer has, and stop reporting it')
    .addHelpText('after', examples('task-org git unlink shop'));
  clientAction(unlink, async (client, stack: string) => {
    await client.json('DELETE', stackRoute(stack));
    print(stack);
  });
}
