import { addEvent } from '#core/state/change.ts';
import { digestOf } from '#core/state/stable.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { stacks, stackTasks } from '#features/applications/compose/model.ts';
import { describeCommit } from '#features/applications/stack-updates/core.ts';
import { activeUpdates, RETRIES_VERSION } from '#features/applications/stack-updates/model.ts';
import { tryNextFiring } from '#features/compute/jobs/core.ts';
import { type Deployed, type Link, links, type Policy, repositories } from '../model.ts';

// What the commands, the views and the master's follower all read from a link.

const RETRY_PAUSE = { leastMs: 5000, mostMs: 15 * 60_000 } as const;

export const linksOf = (state: ClusterState, repository: string): [stack: string, link: Link][] =>
  [...links.all(state)].filter(([, link]) => link.repository === repository).sort(([a], [b]) => (a < b ? -1 : 1));

export const hasServices = (state: ClusterState, stack: string): boolean =>
  stackTasks(state, stack).some(({ spec }) => !spec.oneOff);

/** Its user has taken the stack down, so no commit starts it again. */
export const isDown = (state: ClusterState, stack: string, { deployed, existed }: Link): boolean =>
  (deployed ?? existed) !== undefined && !hasServices(state, stack);

/** Git still has the stack and it is up, so a new stack that looks like it is a second instance and no renamed one. */
export function runsFromGit(state: ClusterState, stack: string): boolean {
  const link = links.get(state, stack);
  return link !== undefined && !link.isMissing && hasServices(state, stack);
}

/** It changes with each deployment, whoever makes it. */
export const revisionOf = (state: ClusterState, stack: string): number => stacks.get(state, stack)?.revision ?? 0;

export const policyOf = (state: ClusterState, link: Link): Policy => ({
  ...repositories.get(state, link.repository)?.policy,
  ...link.policy,
});

/** The question of a stack whose commit could not be tried. */
export const WITHOUT_TRIAL = 'an approval deploys it without a trial, and task-org git sync tries again';

export const wantsTrial = (state: ClusterState, link: Link): boolean =>
  policyOf(state, link).try === true && !link.approval?.answered.includes(digestOf(WITHOUT_TRIAL));

/** Whether the master has to compare the stack with git's files. */
export const needsComparison = (state: ClusterState, stack: string, link: Link): boolean =>
  link.comparedRevision !== revisionOf(state, stack) &&
  !link.isMissing &&
  activeUpdates.get(state, stack) === undefined &&
  (link.approval !== undefined || !isDown(state, stack, link));

/** The window that is open at `now`, or else the next. Undefined if there is none, as in a time zone that this machine lacks. */
export function windowAt(window: NonNullable<Policy['window']>, now: number) {
  const opensAt = tryNextFiring(window, now - window.windowMs);
  return typeof opensAt === 'number' ? { opensAt, closesAt: opensAt + window.windowMs } : undefined;
}

/** Identifies what a person sees before approving. */
export const approvalDigest = ({ latest, questions = [] }: Link): string => digestOf([latest.digest, questions]);

/** The link without the result of its last comparison. */
export function withoutComparison({
  questions: _,
  difference: _difference,
  comparedRevision: _revision,
  ...link
}: Link): Link {
  return link;
}

/** The link once the stack runs `deployed`. */
export function withDeployed(before: Link, deployed: Deployed): Link {
  const { approval: _, ...link } = withoutComparison(before);
  const failed = link.failed.filter((digest) => digest !== deployed.digest);
  return { ...link, deployed, failed, state: 'deployed', reason: '', isClaimed: true };
}

/** The link after its latest inputs have changed. */
export function followLatest(link: Link): Link {
  return link.failed.includes(link.latest.digest)
    ? { ...withoutComparison(link), state: 'failed', reason: 'the same files have failed or were rolled back before' }
    : { ...withoutComparison(link), state: 'pending', reason: '' };
}

/** The link after a try that has failed for a reason outside git. */
export const withRetry = (link: Link, reason: string, at: number): Link => ({
  ...link,
  ...{ state: 'waiting', reason },
  retry: { reason, since: link.retry?.since ?? at, triedAt: at },
});

export const withoutRetry = ({ retry: _, ...link }: Link): Link => link;

/** The pause is half as long as the obstacle has lasted, so a short outage causes only a short delay. */
export function isRetryDue({ since, triedAt }: NonNullable<Link['retry']>, now: number): boolean {
  const pauseMs = Math.min(Math.max((triedAt - since) / 2, RETRY_PAUSE.leastMs), RETRY_PAUSE.mostMs);
  // An earlier master's clock may have been ahead.
  return Math.abs(now - triedAt) >= pauseMs;
}

/** Another stack has ended its turn, and may have given up a port. Each link keeps its `stamp`, so a comparison that is under way still counts. */
function wakeWaiting(change: Change): void {
  for (const [stack, { comparedRevision, ...link }] of [...links.all(change.state)].sort(([a], [b]) =>
    a < b ? -1 : 1,
  ))
    if (link.state === 'waiting' && comparedRevision !== undefined) links.put(change, stack, link);
}

/** Stores the link, with an event if it has reached a state that a person may want to trace. */
export function saveLink(change: Change, stack: string, link: Link): void {
  const before = links.get(change.state, stack);
  const isSameInput = link.latest.digest === before?.latest.digest;
  const hasMoved = link.state !== before?.state || !isSameInput;
  const next = isSameInput && ['pending', 'waiting', 'deploying'].includes(link.state) ? link : withoutRetry(link);
  links.put(change, stack, { ...next, stamp: change.index, ...(hasMoved && { changedAt: change.at }) });
  if (hasMoved && ['deployed', 'failed'].includes(link.state) && logHasReached(change.state, RETRIES_VERSION))
    wakeWaiting(change);
  if (link.isMissing && !before?.isMissing)
    addEvent(change, 'git.missing', stack, `stack ${stack} is no longer in the repository ${link.repository}`);
  if (hasMoved && ['held', 'invalid', 'deployed'].includes(link.state))
    addEvent(
      change,
      `git.${link.state}`,
      stack,
      `stack ${stack}: ${describeCommit(link.latest.commit)} is ${link.state}`,
    );
}
