import { Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { sameValue } from '#core/state/stable.ts';
import type { Change } from '#core/state/types.ts';
import { Closed, Whole } from '#model/record-schemas.ts';
import { presentRevision } from '#features/applications/compose/core.ts';
import { abandonTrial } from '#features/applications/stack-updates/core.ts';
import { Commit } from '#features/applications/stack-updates/model.ts';
import {
  FoundStack,
  fetchStates,
  fitted,
  GIT_LIMITS,
  type Link,
  links,
  Reason,
  Reasons,
  Repository,
  RepositoryName,
  repositories,
  SETTINGS,
} from '../model.ts';
import { followLatest, hasServices, linksOf, saveLink } from './link-state.ts';

const NO_REPOSITORY = refused('not_found', 'there is no such repository; task-org git ls lists them');

/** Adds a repository, or replaces the settings that had the version `replaces`. */
export const putRepository = defineCommand({
  name: 'git.put',
  schema: Closed({ repository: Repository, replaces: Type.Optional(Whole()) }),
  apply: (change, { repository, replaces }) => {
    const { state, index } = change;
    const { name, url, ref, paths } = repository;
    const [before, fetched] = [repositories.get(state, name), fetchStates.get(state, name)];
    if (replaces === undefined && before !== undefined)
      return refused('already_exists', `it exists; change it with task-org git set ${name}`);
    if (replaces !== fetched?.version) return refused('stale', 'another change came first; try again');
    if (before === undefined && repositories.all(state).size >= GIT_LIMITS.repositories)
      return refused('limit', `the limit of ${GIT_LIMITS.repositories} repositories is reached`);
    const isElsewhere = !sameValue([url, ref, paths], [before?.url, before?.ref, before?.paths]);
    repositories.put(change, name, repository);
    fetchStates.put(change, name, {
      ...{ served: 0, warnings: [], ...fetched },
      ...{ version: index, requested: index, isFirstScan: isElsewhere || fetched?.isFirstScan === true },
    });
    addEvent(change, before ? 'git.changed' : 'git.added', name, `repository ${name} follows ${ref} of ${url}`);
    return OK;
  },
});

/** Its stacks keep running. */
export const removeRepository = defineCommand({
  name: 'git.remove',
  schema: Closed({ name: RepositoryName }),
  apply: (change, { name }) => {
    if (repositories.get(change.state, name) === undefined) return NO_REPOSITORY;
    for (const [stack] of linksOf(change.state, name)) links.delete(change, stack);
    for (const table of [repositories, fetchStates]) table.delete(change, name);
    addEvent(change, 'git.removed', name, `repository ${name} is no longer followed`);
    return OK;
  },
});

export const requestPoll = defineCommand({
  name: 'git.request-poll',
  schema: Closed({ name: RepositoryName }),
  apply: (change, { name }) => {
    const fetched = fetchStates.get(change.state, name);
    if (fetched === undefined) return NO_REPOSITORY;
    fetchStates.put(change, name, { ...fetched, requested: change.index });
    return OK;
  },
});

interface Scan {
  readonly repository: string;
  readonly commit: Commit;
  readonly isFirstScan: boolean;
  /** The states that another comparison may end, although the stack's files are the same. */
  readonly comparesAgain: readonly Link['state'][];
}

/** Returns a warning if the stack belongs to another repository. */
function linkStack(change: Change, scan: Scan, { stack, digest, ...place }: FoundStack): string[] {
  const { path, sharedName } = place;
  const { repository, commit } = scan;
  const before = links.get(change.state, stack);
  if (before === undefined) {
    const exists = presentRevision(change.state, stack) > 0 || hasServices(change.state, stack);
    const existed = {
      ...(exists && { existed: true as const }),
      ...(scan.isFirstScan && { isClaimed: true as const }),
    };
    const link = { repository, ...place, latest: { digest, commit }, failed: [], stamp: 0, changedAt: change.at };
    saveLink(change, stack, { ...link, ...existed, state: 'pending', reason: '' });
    return [];
  }
  if (before.repository !== repository)
    return [fitted(`${path} is ignored, since stack ${stack} follows the repository ${before.repository}`)];
  const { isMissing, sharedName: _sharedName, ...kept } = before;
  const link = { ...kept, ...place, ...(scan.isFirstScan && { isClaimed: true as const }) };
  if (digest !== link.latest.digest) {
    const { approval: _, ...next } = { ...link, latest: { digest, commit } };
    saveLink(change, stack, link.state === 'deploying' ? next : followLatest(next));
    abandonTrial(change, stack, 'a newer commit has arrived');
  } else if (scan.comparesAgain.includes(link.retry ? 'invalid' : link.state) || link.isClaimed !== before.isClaimed) {
    const { comparedRevision: _, ...next } = link;
    saveLink(change, stack, next);
  } else if (isMissing || path !== before.path || sharedName !== before.sharedName) saveLink(change, stack, link);
  return [];
}

/** A stack that has vanished from git is only reported. */
function markMissing(change: Change, { repository }: Scan, found: readonly FoundStack[]): void {
  for (const [stack, link] of linksOf(change.state, repository)) {
    if (link.isMissing || found.some((one) => one.stack === stack)) continue;
    const isFollowed = link.state === 'deploying' || (link.deployed !== undefined && hasServices(change.state, stack));
    if (isFollowed) saveLink(change, stack, { ...link, isMissing: true });
    else links.delete(change, stack);
  }
}

/** Records what a poll has found. It has a scan if the master has read a commit, and an error if the server did not answer. */
export const recordPoll = defineCommand({
  name: 'git.polled',
  leaderOnly: true,
  schema: Closed({
    name: RepositoryName,
    version: Whole(),
    served: Whole(),
    hostKey: SETTINGS.hostKey,
    error: Type.Optional(Reason),
    scan: Type.Optional(
      Closed({
        id: Commit.properties.id,
        commit: Commit,
        stacks: Type.Array(FoundStack, { maxItems: GIT_LIMITS.stacks }),
        warnings: Reasons,
      }),
    ),
  }),
  apply: (change, { name, version, served, hostKey, error, scan }) => {
    const [repository, before] = [repositories.get(change.state, name), fetchStates.get(change.state, name)];
    if (repository === undefined || before?.version !== version) return refused('stale', 'its settings were changed');
    if (hostKey !== undefined) repositories.put(change, name, { hostKey, ...repository });
    const { error: earlier, ...fetched } = { ...before, served: Math.max(served, before.served) };
    const failure = error !== undefined && { error: { message: error, since: earlier?.since ?? change.at } };
    if (scan === undefined) {
      fetchStates.put(change, name, { ...fetched, ...failure });
      return OK;
    }
    const { id, commit, stacks } = scan;
    const isNew = id !== before.head?.id;
    const context: Scan = {
      ...{ repository: name, commit, isFirstScan: before.isFirstScan },
      comparesAgain: served > before.served ? ['invalid', 'held'] : isNew ? ['invalid'] : [],
    };
    const warnings = [...scan.warnings, ...stacks.flatMap((found) => linkStack(change, context, found))];
    markMissing(change, context, stacks);
    fetchStates.put(change, name, {
      ...{ ...fetched, ...failure, warnings: warnings.slice(0, GIT_LIMITS.questions) },
      isFirstScan: false,
      head: { id, commit, at: isNew ? change.at : (before.head?.at ?? change.at) },
    });
    return OK;
  },
});
