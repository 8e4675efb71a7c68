import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { sameValue } from '#core/state/stable.ts';
import { hasCode, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { type Column, type ListOptions, note, print, printList } from '#terminal/output.ts';
import { GIT_LIMITS } from '../model.ts';
import type { AccessView, GitView, LinkView } from '../schemas.ts';
import { fetchGit, printStacks, stackRoute, untilSettled } from './listing.ts';

const INHERITED =
  'Any image or command that is pushed for such a stack inherits its access, which can amount to root on the machine. A commit that asks for more is still held.';

interface Offer extends AccessView {
  readonly stack: string;
}

/** The stacks whose present access is not what their grant says. */
async function offersFor(client: ApiClient, items: readonly Pick<LinkView, 'stack' | 'grant'>[]): Promise<Offer[]> {
  const offers: Offer[] = [];
  for (const { stack, grant } of items) {
    const view = await client.get<AccessView>(`${stackRoute(stack)}/access`);
    if (view.access.length > 0 && !sameValue(view.access, grant?.access)) offers.push({ stack, ...view });
  }
  return offers;
}

/** A stack that a later commit has laid claim to gets a grant only if it is named. */
const linkedOffers = async (client: ApiClient, { items }: GitView): Promise<Offer[]> =>
  (
    await offersFor(
      client,
      items.filter(({ state }) => state !== 'missing'),
    )
  ).filter(({ isLinked }) => isLinked);

/** Shows the offers, and grants them after one question. */
async function grant(client: ApiClient, offers: readonly Offer[], yes: boolean | undefined): Promise<void> {
  const tooLarge = offers.find(
    ({ access }) =>
      access.length > GIT_LIMITS.access || Buffer.byteLength(JSON.stringify(access)) > GIT_LIMITS.accessBytes,
  );
  if (tooLarge !== undefined)
    throw new TaskOrgError(
      'too_large',
      `stack ${tooLarge.stack} needs more than ${GIT_LIMITS.access} entries or ${GIT_LIMITS.accessBytes / 1024} KiB in a grant`,
      {
        hint: 'split it, or name the other stacks: task-org git grant STACK...',
      },
    );
  note('These stacks have access that a push does not have:');
  for (const { stack, access } of offers) {
    note(`  ${stack}`);
    for (const entry of access) note(escapeLine(`    ${entry}`));
  }
  note(INHERITED);
  const count = offers.length === 1 ? '1 stack' : `${offers.length} stacks`;
  await confirm(`Let commits keep this access of ${count}, without approval?`, yes);
  for (const { stack, access } of offers) await client.json('PUT', `${stackRoute(stack)}/grant`, { access });
  note(`Granted to ${count}. To take it back: task-org git revoke STACK`);
}

/**
 * Follows the poll of `git add`, `set` or `sync`. Without `isWanted`, it only concerns a repository that has no grant yet: it asks
 * if `mayAsk` and there is a terminal, and otherwise names the command. Resolves with whether anything was granted.
 */
export async function offerGrants(
  client: ApiClient,
  view: GitView,
  isWanted: boolean,
  mayAsk: boolean,
): Promise<boolean> {
  if (!isWanted && view.items.some((one) => one.grant)) return false;
  const asks = mayAsk && process.stdin.isTTY === true;
  try {
    const offers = await linkedOffers(client, view);
    if (offers.length === 0) return false;
    if (isWanted || asks) return await grant(client, offers, isWanted).then(() => true);
  } catch (error) {
    if (isWanted) throw error;
    // The token is a viewer's.
    if (hasCode(error, 'forbidden')) return false;
    note(escapeLine((error as Error).message));
  }
  note('Some stacks have access that a push does not have. So that their commits are not held: task-org git grant');
  return false;
}

type Row = { stack: string; repository: string } & NonNullable<LinkView['grant']>;

const COLUMNS: Column<Row>[] = [
  { title: 'STACK', value: ({ stack }) => stack },
  { title: 'REPOSITORY', value: ({ repository }) => repository },
  { title: 'BY', value: ({ by }) => by },
  { title: 'SINCE', value: ({ at }) => new Date(at).toISOString().slice(0, 10) },
  { title: 'ACCESS', value: ({ access }) => access.join(', ') },
];

export function printGrants({ items }: GitView, options: ListOptions): void {
  const rows = items.flatMap(({ stack, repository, grant }) => (grant ? { stack, repository, ...grant } : []));
  printList({ items: rows }, COLUMNS, ({ stack }) => stack, options);
}

export function grantCommands(group: Command): void {
  const give = group
    .command('grant [stack...]')
    .description("let commits keep the stacks' present access, such as host paths and devices (default: all stacks)")
    .option('-y, --yes', 'do not ask for confirmation')
    .addHelpText('after', examples('task-org git grant', 'task-org git grant plex --yes'));
  clientAction(give, async (client, names: string[], { yes }: { yes?: boolean }) => {
    const view = await fetchGit(client);
    const named = [...new Set(names)].map((stack) => view.items.find((one) => one.stack === stack) ?? { stack });
    const offers = names.length > 0 ? await offersFor(client, named) : await linkedOffers(client, view);
    if (offers.length === 0)
      return note('There is no access left to grant. If a held commit asks for more, approve it first.');
    await grant(client, offers, yes);
    const select = ({ repositories, items }: GitView): GitView => ({
      repositories,
      items: items.filter(({ stack }) => offers.some((one) => one.stack === stack)),
    });
    printStacks(await untilSettled(client, select, false));
  });
  const revoke = group
    .command('revoke <stack...>')
    .description("take back the stacks' grants, so that their commits are held again")
    .addHelpText('after', examples('task-org git revoke plex'));
  clientAction(revoke, async (client, names: string[]) => {
    const { items } = await fetchGit(client);
    const unknown = names.find((name) => !items.some(({ stack, grant }) => stack === name && grant));
    if (unknown !== undefined)
      throw new TaskOrgError('not_found', `stack ${unknown} has no grant`, { hint: 'task-org git ls --grants' });
    for (const stack of names) {
      await client.json('DELETE', `${stackRoute(stack)}/grant`).catch(ignoreNotFound);
      print(stack);
    }
  });
}
