import { type Command, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatDuration } from '#model/human-units.ts';
import { clientAction, examples, formatOption, listOptions } from '#terminal/command.ts';
import { type Column, type ListOptions, note, print, printList } from '#terminal/output.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { readSecret } from '#terminal/typed-input.ts';
import { POLL } from '../model.ts';
import { finds } from '../patterns.ts';
import type { GitView, LinkView, RepositoryChange, RepositoryView } from '../schemas.ts';
import { type EnvironmentOptions, environmentFrom, environmentOptions, repeated } from './environment-options.ts';
import { offerGrants, printGrants } from './grants.ts';
import { checkKeyUse, readCertificates, readFlagFile } from './key-files.ts';
import { fetchGit, hasFailed, notePauses, printRepositoryProblems, printStacks, untilSettled } from './listing.ts';
import { describePolicy, type PolicyOptions, policyFrom, policyOptions } from './policy-options.ts';

interface SettingOptions extends PolicyOptions, EnvironmentOptions {
  readonly url?: string;
  readonly branch?: string;
  readonly tag?: string;
  readonly path?: string[];
  readonly interval?: number;
  readonly username?: string;
  readonly tokenFile?: string;
  readonly caFile?: string;
  readonly hostKey?: string;
  readonly forgetHostKey?: boolean;
  readonly newKey?: boolean;
  readonly sshKeyFile?: string;
  readonly sopsKeyFile?: string;
  readonly grant?: boolean;
}

const routeOf = (name: string): string => `/v1/git/repositories/${encodeURIComponent(name)}`;

const GRANT_HELP = "let commits keep the linked stacks' present access, as git grant --yes does";

/** States in which a stack lacks git's files although nothing has failed. One that is `down` was meant to stay so. */
const NOT_DEPLOYED: readonly LinkView['state'][] = ['held', 'waiting'];

const COLUMNS: Column<RepositoryView>[] = [
  { title: 'NAME', value: ({ name }) => name },
  { title: 'URL', value: ({ url }) => url },
  { title: 'FOLLOWS', value: ({ ref }) => ref.replace('refs/heads/', '').replace('refs/tags/', 'tag ') },
  { title: 'PATHS', value: ({ paths }) => paths.join(' ') },
  { title: 'COMMIT', value: ({ commit }) => commit?.id.slice(0, 7) ?? '' },
  { title: 'POLLS', value: ({ pollMs }) => formatDuration(pollMs) },
  { title: 'DEPLOYS', value: ({ policy }) => describePolicy(policy) },
  {
    title: 'ENVIRONMENT',
    width: 50,
    value: ({ envFiles = [], variables = [] }) => [...envFiles, ...variables].join(' '),
  },
];

const settingOptions = (command: Command): Command =>
  policyOptions(
    environmentOptions(command)
      .addOption(
        new Option('--branch <name>', "the git branch to follow (default: the server's default)").conflicts('tag'),
      )
      .option('--tag <name>', 'follow this tag, wherever it is moved')
      .option(
        '--path <pattern>',
        "the stacks' folders or files, such as 'stacks/*' or 'stacks/*.yml' (repeatable)",
        repeated,
      )
      .option(
        '--interval <duration>',
        'how often to poll (default: 1m)',
        wholeSeconds(POLL.leastMs / 1000, POLL.mostMs / 1000),
      )
      .option('--token-file <file>', 'for HTTPS: the access token or password, or - for stdin')
      .option('--username <name>', 'for HTTPS: the user of that token (default: git)')
      .option('--ca-file <file>', "for HTTPS: trust the server's CA certificates in this file")
      .option('--ssh-key-file <file>', 'for SSH: a private deploy key of your own, or - for stdin')
      .option('--host-key <key>', "for SSH: the server's public key (default: the first one that it presents)")
      .option('--sops-key-file <file>', 'the age key that decrypts SOPS files, or - for stdin')
      .option('--grant', GRANT_HELP),
  );

async function changeFrom(options: SettingOptions): Promise<RepositoryChange> {
  const {
    url,
    branch,
    tag,
    path: paths,
    interval,
    username,
    tokenFile,
    caFile,
    hostKey,
    newKey,
    sopsKeyFile,
  } = options;
  const ref = tag === undefined ? branch !== undefined && `refs/heads/${branch}` : `refs/tags/${tag}`;
  return {
    policy: policyFrom(options),
    ...(await environmentFrom(options)),
    ...(url !== undefined && { url }),
    ...(ref && { ref }),
    ...(paths && { paths }),
    ...(interval !== undefined && { pollMs: interval * 1000 }),
    ...(username !== undefined && { username }),
    ...(tokenFile !== undefined && { token: (await readSecret('--token-file', tokenFile)).trim() }),
    ...(caFile !== undefined && { ca: await readCertificates(caFile) }),
    ...(options.sshKeyFile !== undefined && { sshKey: await readFlagFile('--ssh-key-file', options.sshKeyFile) }),
    ...(sopsKeyFile !== undefined && { sopsKey: await readFlagFile('--sops-key-file', sopsKeyFile) }),
    ...(options.forgetHostKey ? { hostKey: null } : hostKey !== undefined && { hostKey }),
    ...(newKey && { newKey }),
  };
}

const only =
  (names: readonly string[]) =>
  ({ repositories, items }: GitView): GitView => ({
    repositories: repositories.filter(({ name }) => names.includes(name)),
    items: items.filter(({ repository }) => names.includes(repository)),
  });

function printHostKey({ hostFingerprint }: RepositoryView): void {
  if (hostFingerprint !== undefined) note(`The server's key is pinned: ${hostFingerprint}`);
}

/** Throws if a pattern of `--path` finds no stack. The repository's warnings, which were printed, suggest a better one. */
function expectMatches({ repositories, items }: GitView): void {
  for (const { name, paths, commit } of repositories) {
    const found = items.filter(({ repository }) => repository === name);
    const unmatched = paths.find((pattern) => !found.some(({ path }) => finds(pattern, path)));
    if (commit !== undefined && unmatched !== undefined)
      throw new TaskOrgError('not_found', `--path '${unmatched}' finds no stack in the repository ${name}`, {
        hint: `correct it with task-org git set ${name} --path PATTERN`,
      });
  }
}

/** Waits for a poll, and offers grants for its stacks. It asks only about a repository that had no commit `before`. */
async function settle(
  client: ApiClient,
  before: readonly RepositoryView[],
  options: Pick<SettingOptions, 'grant' | 'path'>,
  waits: boolean,
): Promise<GitView> {
  const select = only(before.map(({ name }) => name));
  const view = await untilSettled(client, select, waits);
  const isFirst = before.some(({ commit }) => commit === undefined);
  const hasGranted = await offerGrants(client, view, options.grant === true, isFirst);
  if (isFirst || options.path !== undefined) await notePauses(client, view);
  return hasGranted ? await untilSettled(client, select, waits) : view;
}

/** Shows the result of the poll that follows a change. A key that the server cannot know yet is no failure. */
async function showFirstPoll(
  client: ApiClient,
  changed: RepositoryView,
  isNewKey: boolean,
  options: SettingOptions,
): Promise<void> {
  const { name, publicKey } = changed;
  const view = await settle(client, [changed], options, false);
  const [repository] = view.repositories;
  if (isNewKey && publicKey !== undefined && repository !== undefined) {
    const sync = `task-org git sync ${name}${options.grant ? ' --grant' : ''}`;
    note(`Give the git server this key as a read-only deploy key, then run ${sync}:`);
    print(publicKey);
    if (repository.hostFingerprint === undefined) printRepositoryProblems(repository);
    return printHostKey(repository);
  }
  printStacks(view);
  if (repository?.error !== undefined) process.exitCode = 1;
  else if (options.path !== undefined) expectMatches(view);
}

function changeCommands(group: Command): void {
  const add = settingOptions(
    group.command('add <name> <url>').description('follow a repository, and deploy its stacks'),
  ).addHelpText(
    'after',
    examples(
      "task-org git add home git@example.org:me/home.git --path 'stacks/*'",
      'task-org git add home https://example.org/me/home.git --token-file - --approval',
    ),
  );
  clientAction(add, async (client, name: string, url: string, options: SettingOptions) => {
    checkKeyUse(options.sshKeyFile, url);
    const body = { ...(await changeFrom(options)), name, url };
    await showFirstPoll(client, await client.json('POST', '/v1/git/repositories', body), !options.sshKeyFile, options);
  });
  const set = settingOptions(group.command('set <name>').description("change a repository's settings"))
    .option('--url <url>', 'its new URL')
    .option('--env-rm <name>', 'remove a variable (repeatable)', repeated)
    .option('--env-file-rm <path>', 'remove an env file; stacks that name it keep their copy (repeatable)', repeated)
    .addOption(new Option('--new-key', 'for SSH: replace the deploy key').conflicts('sshKeyFile'))
    .addOption(
      new Option('--forget-host-key', 'for SSH: pin the key that the server presents next').conflicts('hostKey'),
    )
    .addHelpText(
      'after',
      examples('task-org git set home --branch stable', 'task-org git set home --sops-key-file age.key'),
    );
  clientAction(set, async (client, name: string, options: SettingOptions) => {
    const before = (await fetchGit(client)).repositories.find((one) => one.name === name);
    checkKeyUse(options.sshKeyFile, options.url ?? before?.url);
    const after = await client.json<RepositoryView>('POST', routeOf(name), await changeFrom(options));
    await showFirstPoll(client, after, !options.sshKeyFile && after.publicKey !== before?.publicKey, options);
  });
  const rm = group
    .command('rm <name>')
    .description('stop following a repository; its stacks keep running')
    .addHelpText('after', examples('task-org git rm home'));
  clientAction(rm, async (client, name: string) => {
    await client.json('DELETE', routeOf(name));
    print(name);
  });
}

export function repositoryCommands(group: Command): void {
  changeCommands(group);
  const ls = listOptions(group.command('ls').description("list each stack's commit, and what waits or has failed"))
    .option('--repositories', 'list the repositories instead')
    .addOption(new Option('--grants', 'list the grants instead').conflicts('repositories'))
    .addHelpText('after', examples('task-org git ls', 'task-org git ls --repositories'));
  clientAction(ls, async (client, options: ListOptions & { repositories?: boolean; grants?: boolean }) => {
    const view = await fetchGit(client);
    if (options.grants) return printGrants(view, options);
    if (!options.repositories) return printStacks(view, options);
    printList({ items: view.repositories }, COLUMNS, ({ name }) => name, options);
    view.repositories.forEach(printRepositoryProblems);
  });
  const key = group
    .command('key <name>')
    .description('print the deploy key of a repository that is reached over SSH')
    .addHelpText('after', examples('task-org git key home'));
  clientAction(key, async (client, name: string) => {
    const [repository] = only([name])(await fetchGit(client)).repositories;
    if (repository?.publicKey === undefined)
      throw new TaskOrgError('not_found', `no repository ${name} is reached over SSH`, {
        hint: 'task-org git ls --repositories',
      });
    print(repository.publicKey);
    printHostKey(repository);
  });
  const sync = group
    .command('sync [name...]')
    .description('poll now, check held and invalid stacks again, and wait for the outcome')
    .option('-d, --detach', 'do not wait for the updates that begin')
    .option('--grant', GRANT_HELP)
    .addOption(formatOption('table, or json (one object a line)'))
    .addHelpText('after', examples('task-org git sync'));
  clientAction(sync, async (client, given: string[], options: ListOptions & { detach?: boolean; grant?: boolean }) => {
    const before = await fetchGit(client);
    const names = given.length > 0 ? given : before.repositories.map(({ name }) => name);
    if (names.length === 0)
      throw new TaskOrgError('not_found', 'no repository is followed', { hint: 'task-org git add NAME URL' });
    for (const name of names) await client.json('POST', `${routeOf(name)}/poll`);
    const view = await settle(client, only(names)(before).repositories, options, !options.detach);
    printStacks(view, options);
    if (options.format === 'json') view.repositories.forEach(printRepositoryProblems);
    if (!hasFailed(view)) expectMatches(view);
    if (hasFailed(view) || view.items.some(({ state }) => NOT_DEPLOYED.includes(state))) process.exitCode = 1;
  });
}
