import { trashEntries } from '#core/state/trash.ts';
import type { ClusterState } from '#core/state/types.ts';
import {
  describeCommit,
  describeUpdate,
  pausedUpdate,
  pauseWarnings,
} from '#features/applications/stack-updates/core.ts';
import { activeUpdates, endedUpdates, UPDATE_LIMITS } from '#features/applications/stack-updates/model.ts';
import { fetchStates, type Link, links, repositories } from '../model.ts';
import type { LinkDetail, LinkView } from '../schemas.ts';
import { approvalDigest, isDown, linksOf, needsComparison, policyOf } from './link-state.ts';

/** A server may be down for this long, as for its own update, before that counts as a problem. */
const PATIENCE_MS = 15 * 60_000;
/** A comparison or a pull may fail for this long, as during a failover. */
const COMPARISON_MS = 3 * 60_000;

const RETRY_ADVICE = 'remove the cause if it does not pass by itself; task-org git sync then tries at once';

const isRetrying = ({ state, reason, retry }: Link): boolean =>
  state === 'pending' ? reason !== '' : state === 'waiting' && retry !== undefined;

const describeRetry = ({ latest }: Link, reason: string): string =>
  `${describeCommit(latest.commit)} waits, and will be tried again: ${reason}`;

/** An update that changed nothing, or that was interrupted at each attempt, has not shown a fault of the commit. */
function adviseOnFailure(state: ClusterState, stack: string, { latest }: Link): string {
  if (pausedUpdate(state, stack)) return `task-org compose -p ${stack} update --status`;
  const last = endedUpdates(state, stack).findLast(({ edit }) => edit?.commit?.id === latest.commit.id);
  const isUntested =
    (last?.state === 'skipped' && last.trial?.outcome !== 'failed') || last?.attempt === UPDATE_LIMITS.attempts;
  return `${isUntested ? 'remove the cause' : 'push a correction or revert the commit'}; to try it again: task-org git retry ${stack}`;
}

/** A stack that git has never deployed may lack a variable or a file outside git, or be another stack's renamed folder. */
function correctionFor(state: ClusterState, link: Link): string {
  const forVariable = `if a variable is not set: task-org git set ${link.repository} --env NAME=VALUE, or --env-file FILE`;
  if (link.deployed !== undefined)
    return `${forVariable}; otherwise push a correction, or change the cluster and run task-org git sync`;
  const [missing] = linksOf(state, link.repository).find(([, { isMissing }]) => isMissing) ?? [];
  return missing === undefined
    ? `if the cluster runs this project under another name, add that as name: to its Compose file; ${forVariable}; if it needs another file that is outside git, adopt the project if Docker runs it, or else run task-org up once in a clone that has it; otherwise push a correction`
    : `if this is the renamed folder of ${missing}, add name: ${missing} to its Compose file; otherwise push a correction`;
}

/** After `down -v`, an approval would start the stack without its data. */
function howToStart(state: ClusterState, stack: string): string {
  const approve = `task-org git approve ${stack}`;
  const isTrashed = [...trashEntries.all(state).values()].some(({ kind, name }) => kind === 'stack' && name === stack);
  return isTrashed
    ? `to get its data back: task-org restore ${stack} --trash; to start it without that data: ${approve}`
    : `to start it: ${approve}`;
}

function describeLink(state: ClusterState, stack: string, link: Link): Pick<LinkView, 'state' | 'detail' | 'next'> {
  const about = describeCommit(link.latest.commit);
  const approve = `task-org git approve ${stack}`;
  const update = link.state === 'deploying' ? activeUpdates.get(state, stack) : undefined;
  if (update) return { state: 'deploying', detail: describeUpdate(stack, update).slice(`stack ${stack}: `.length) };
  if (link.isMissing)
    return {
      state: 'missing',
      detail: `git no longer has ${link.path}, and the stack runs on`,
      next: `if you renamed the folder, add name: ${stack} to its Compose file; to remove it: task-org compose -p ${stack} down; to keep it without git: task-org git unlink ${stack}`,
    };
  if (link.approval === undefined && isDown(state, stack, link))
    return { state: 'down', detail: 'it was taken down, so no commit is deployed', next: howToStart(state, stack) };
  switch (link.state) {
    case 'pending':
      return { state: 'pending', detail: `${about} is being checked${link.reason && `: ${link.reason}`}` };
    case 'waiting':
      if (link.retry) return { state: 'waiting', detail: describeRetry(link, link.retry.reason), next: RETRY_ADVICE };
      return { state: 'waiting', detail: `${about} waits, as ${link.reason}` };
    case 'held': {
      const why = link.questions?.length ? `is held: ${link.questions.join('; ')}` : 'waits for approval';
      return { state: 'held', detail: `${about} ${why}`, next: approve };
    }
    case 'invalid':
      return {
        state: 'invalid',
        detail: `${about} cannot be deployed: ${link.reason}`,
        next: correctionFor(state, link),
      };
    case 'failed':
      return {
        state: 'failed',
        detail: `${about} failed, and ${link.reason}`,
        next: adviseOnFailure(state, stack, link),
      };
    default:
      return { state: link.state, detail: '' };
  }
}

export const viewLink = (state: ClusterState, stack: string, link: Link): LinkView => ({
  ...{ stack, repository: link.repository, path: link.path },
  ...describeLink(state, stack, link),
  ...(link.deployed && { deployed: link.deployed.commit }),
  ...(link.grant && { grant: link.grant }),
  ...{ latest: link.latest.commit, digest: approvalDigest(link), notes: link.notes ?? [] },
  ...{ policy: policyOf(state, link), isComparing: needsComparison(state, stack, link) },
  isRetrying: isRetrying(link),
});

/** The view of `git show`. Its further notes take too long to find for every stack of a list. */
export function viewLinkInDetail(state: ClusterState, stack: string, link: Link): LinkDetail {
  const [view, warnings] = [viewLink(state, stack, link), pauseWarnings(state, stack)];
  return { ...view, notes: [...view.notes, ...warnings], pausesOnFailure: warnings.length > 0 };
}

export interface GitProblem {
  /** Of a stack or a repository. */
  readonly name: string;
  readonly state: LinkView['state'] | 'unreachable' | 'incomplete';
  readonly problem: string;
  readonly next: string;
  /** It stays the same for as long as the problem does. */
  readonly id: string;
}

/** Lists what needs a person. `status` reports a paused update by itself. */
export function gitProblems(state: ClusterState, now: number): GitProblem[] {
  const ofRepositories = [...repositories.all(state).keys()].sort().flatMap((name): GitProblem[] => {
    const { error, head, warnings = [] } = fetchStates.get(state, name) ?? {};
    const next = `task-org git sync ${name}`;
    if (error && (head === undefined || now - error.since > PATIENCE_MS)) {
      const problem = `it cannot be read, so no new commit is deployed: ${error.message}`;
      return [{ name, state: 'unreachable', problem, next, id: `repository/${name}/${error.since}` }];
    }
    const problem = warnings.join('; ');
    const change = `correct the repository, or task-org git set ${name} --path PATTERN`;
    return problem ? [{ name, state: 'incomplete', problem, next: change, id: `repository/${name}` }] : [];
  });
  const ofStacks = [...links.all(state)].flatMap(([name, link]): GitProblem[] => {
    const { state: shown, detail: problem, next = 'task-org git sync' } = describeLink(state, name, link);
    const { retry } = link;
    const isUnchanged = !['missing', 'down'].includes(shown) && activeUpdates.get(state, name)?.applied === undefined;
    // The problem stays the same during each further try, so that it has one alert.
    if (retry && retry.triedAt - retry.since > COMPARISON_MS && isUnchanged)
      return [
        {
          name,
          state: 'waiting',
          problem: describeRetry(link, retry.reason),
          next: RETRY_ADVICE,
          id: `${name}/waiting/${retry.since}`,
        },
      ];
    const isStuck = shown === 'pending' && isRetrying(link) && now - link.changedAt > COMPARISON_MS;
    const isProblem =
      ['held', 'invalid', 'missing'].includes(shown) || (shown === 'failed' && !pausedUpdate(state, name));
    const id = `${name}/${shown}/${link.latest.digest}`;
    return isProblem || isStuck ? [{ name, state: shown, problem, next, id }] : [];
  });
  return [...ofRepositories, ...ofStacks.sort((a, b) => (a.name < b.name ? -1 : 1))];
}
