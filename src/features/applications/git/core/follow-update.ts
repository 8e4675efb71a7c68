import type { ApplyHook, Change } from '#core/state/types.ts';
import { removeStack } from '#features/applications/compose/core.ts';
import {
  activeUpdates,
  endedUpdates,
  isUnderWay,
  stackUpdates,
  type Update,
} from '#features/applications/stack-updates/model.ts';
import { type Attempt, fitted, GIT_LIMITS, GIT_VERSION, type Link, links } from '../model.ts';
import {
  followLatest,
  revisionOf,
  saveLink,
  WITHOUT_TRIAL,
  withDeployed,
  withoutComparison,
  withRetry,
} from './link-state.ts';

// Keeps a stack's link in step with the update that deploys its commit. The link changes in the same log entry as the update.

const UPDATE_KEY = new RegExp(`^(?:${activeUpdates.prefix}|${stackUpdates.prefix})/(.*)`);

/** Remembers inputs that must not be deployed again without an approval. */
const withFailed = (link: Link, digest: string): Link => ({
  ...link,
  failed: [...new Set([...link.failed, digest])].slice(-GIT_LIMITS.failedDigests),
});

/** Whether the stack still has the files that the update deployed. */
const keptNewFiles = ({ applied, rollback }: Update): boolean => applied !== undefined && rollback === undefined;

/** A paused update has failed, although its files stay. A postponed one has not. */
const hasFailed = (update: Update): boolean =>
  !update.isPostponed && (!keptNewFiles(update) || update.state === 'paused');

function describeFailure({ state, reason, rollback, applied }: Update): string {
  const withData = rollback?.withData && applied?.backups.length ? ', with the data from before' : '';
  if (state === 'skipped') return `nothing was changed: ${reason}`;
  return state === 'paused' ? `its update is paused: ${reason}` : `it was rolled back${withData}: ${reason}`;
}

/** The link when a person begins to roll back an update that had ended. */
function linkDuringRollback(link: Link, attempt: Attempt): Link {
  // A later commit that changed no container had no update of its own, so the rollback undoes that commit too.
  const after = link.deployed ?? attempt.after;
  const marked = after.digest === attempt.after.digest ? link : withFailed(link, attempt.after.digest);
  return { ...withoutComparison(marked), attempt: { ...attempt, after }, state: 'deploying' };
}

/** Records which inputs the stack runs after the update, and whether those of the update have failed. */
function withOutcome({ deployed: _, earlierAttempt, ...rest }: Link, { before, after }: Attempt, update: Update): Link {
  const deployed = keptNewFiles(update) ? after : before;
  const link: Link = {
    ...rest,
    ...(deployed && { deployed }),
    // If this update changed nothing, the one before it is still the one that a rollback undoes.
    ...(update.applied === undefined && earlierAttempt && { attempt: earlierAttempt }),
  };
  return hasFailed(update) ? withFailed(link, after.digest) : link;
}

function linkAfterUpdate(change: Change, stack: string, before: Link, attempt: Attempt, update: Update): Link {
  const link = withOutcome(before, attempt, update);
  const hasNewerInputs = link.latest.digest !== attempt.after.digest;
  if (hasNewerInputs) return followLatest(link);

  // With this field, the master does not compare the stack with git again until one of them changes.
  const compared = { comparedRevision: revisionOf(change.state, stack) };
  if (update.isAfterError) return withRetry({ ...link, ...compared }, update.reason, change.at);
  if (update.trial?.outcome === 'not-tried')
    return { ...link, ...compared, state: 'held', reason: '', questions: [update.reason, WITHOUT_TRIAL] };
  if (update.isPostponed || (update.state === 'superseded' && keptNewFiles(update))) return followLatest(link);
  if (hasFailed(update)) return { ...link, ...compared, state: 'failed', reason: fitted(describeFailure(update)) };
  return { ...withDeployed(link, attempt.after), ...compared };
}

function onUpdateChanged(change: Change, stack: string): void {
  const link = links.get(change.state, stack);
  if (link?.attempt === undefined) return;
  const { attempt } = link;
  const updates = [activeUpdates.get(change.state, stack), ...endedUpdates(change.state, stack)];
  const update = updates.find((one) => one?.id === attempt.update);
  if (update === undefined) return;
  const isDeploying = link.state === 'deploying';
  if (isUnderWay(update) && !isDeploying) saveLink(change, stack, linkDuringRollback(link, attempt));
  if (!isUnderWay(update) && isDeploying)
    saveLink(change, stack, linkAfterUpdate(change, stack, link, attempt, update));
}

/** The link outlives its stack for as long as git has the folder. Without its approval, it does not start the stack again. */
function onStackRemoved(change: Change, stack: string): void {
  const removed = links.get(change.state, stack);
  if (removed === undefined) return;
  const { approval: _, ...link } = removed;
  if (link.isMissing) links.delete(change, stack);
  else saveLink(change, stack, { existed: true, ...(link.state === 'failed' ? link : followLatest(link)) });
}

export const outcomeHook: ApplyHook = {
  since: GIT_VERSION,
  run: (change, command) => {
    if (links.all(change.state).size === 0) return;
    const updated = new Set([...change.puts.keys()].flatMap((key) => UPDATE_KEY.exec(key)?.[1] ?? []));
    for (const stack of [...updated].sort()) onUpdateChanged(change, stack);
    if (command.type === 'feature' && command.name === removeStack.name)
      onStackRemoved(change, (command.body as { readonly name: string }).name);
  },
};
