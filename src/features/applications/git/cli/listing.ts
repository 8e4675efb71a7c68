import { setTimeout as delay } from 'node:timers/promises';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode } from '#model/errors.ts';
import { shortList } from '#model/short-list.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { type Column, type ListOptions, note, printList, printWarnings } from '#terminal/output.ts';
import type { GitView, LinkDetail, LinkView, RepositoryView } from '../schemas.ts';

const POLL_MS = 300;
/** A command tolerates a silent peer for this long, because the peer may be restarting. The same goes for a failing comparison. */
const SILENCE_MS = 60_000;

const COLUMNS: Column<LinkView>[] = [
  { title: 'STACK', value: ({ stack }) => stack },
  { title: 'REPOSITORY', value: ({ repository }) => repository },
  { title: 'STATE', value: ({ state }) => state },
  { title: 'COMMIT', value: ({ deployed }) => deployed?.id.slice(0, 7) ?? '' },
  { title: 'SUBJECT', width: 50, value: ({ deployed }) => deployed?.subject ?? '' },
];

export const stackRoute = (stack: string): string => `/v1/git/stacks/${encodeURIComponent(stack)}`;

export const fetchGit = (client: ApiClient): Promise<GitView> => client.get<GitView>('/v1/git');

export function printRepositoryProblems({ name, error, warnings }: RepositoryView): void {
  for (const text of [...(error === undefined ? [] : [error]), ...warnings])
    printWarnings([escapeLine(`${name}: ${text}`)]);
}

/** Prints the table, and below it what waits or has failed. */
export function printStacks({ repositories, items }: GitView, options: ListOptions = {}): void {
  printList({ items }, COLUMNS, ({ stack }) => stack, options);
  if (options.quiet || options.format === 'json') return;
  for (const { stack, detail, next } of items.filter((one) => one.detail !== '')) {
    note(escapeLine(`${stack}: ${detail}`));
    if (next !== undefined) note(escapeLine(`  next: ${next}`));
  }
  repositories.forEach(printRepositoryProblems);
}

const PAUSING_SHOWN = 10;

/** Names the stacks that a failed commit would leave paused. */
export async function notePauses(client: ApiClient, { items }: GitView): Promise<void> {
  const pausing: string[] = [];
  for (const { stack } of items)
    if ((await client.get<LinkDetail>(stackRoute(stack)).catch(() => {}))?.pausesOnFailure) pausing.push(stack);
  if (pausing.length > 0)
    note(
      `After a failed commit, these stacks wait for you instead of going back: ${shortList(pausing, PAUSING_SHOWN)}. task-org git show STACK says why.`,
    );
}

export const hasFailed = ({ repositories, items }: GitView): boolean =>
  repositories.some(({ error }) => error !== undefined) ||
  items.some(({ state, isRetrying }) => isRetrying || state === 'failed' || state === 'invalid');

/** Waits until the master has dealt with what `select` leaves of the list, and with `untilDeployed` until its updates have ended. */
export async function untilSettled(
  client: ApiClient,
  select: (view: GitView) => GitView,
  untilDeployed: boolean,
): Promise<GitView> {
  const shown = new Map<string, string>();
  let succeededAt = Date.now();
  for (let heardAt = Date.now(); ; await delay(POLL_MS)) {
    const answer = await fetchGit(client).catch((error: unknown) => {
      if (!hasCode(error, 'unreachable', 'timeout') || Date.now() - heardAt > SILENCE_MS) throw error;
    });
    if (answer === undefined) continue;
    heardAt = Date.now();
    const view = select(answer);
    const deploying = untilDeployed ? view.items.filter(({ state }) => state === 'deploying') : [];
    for (const { stack, detail } of [...deploying, ...view.items.filter(({ state }) => state === 'pending')])
      if (shown.get(stack) !== detail && shown.set(stack, detail)) note(escapeLine(`${stack}: ${detail}`));
    const isUnreachable = (name: string): boolean => view.repositories.some((one) => one.name === name && one.error);
    if (!view.items.some(({ isRetrying }) => isRetrying)) succeededAt = Date.now();
    const isGivenUp = ({ isRetrying }: LinkView): boolean => isRetrying && Date.now() - succeededAt > SILENCE_MS;
    const isComparing = view.items.some((one) => one.isComparing && !isUnreachable(one.repository) && !isGivenUp(one));
    if (!isComparing && deploying.length === 0 && !view.repositories.some(({ isPolling }) => isPolling)) return view;
  }
}
