import { Type } from 'typebox';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { digestOf } from '#core/state/stable.ts';
import type { ApplyHook, Change } from '#core/state/types.ts';
import type { ApplyResult } from '#model/commands.ts';
import { Closed, Null, Str, Whole } from '#model/record-schemas.ts';
import { peerName } from '#core/state/peer-name.ts';
import { DeployBody, deployStack, removeStack } from '#features/applications/compose/core.ts';
import { StackName } from '#features/applications/compose/model.ts';
import { beginEdit } from '#features/applications/stack-updates/core.ts';
import {
  activeUpdates,
  endedUpdates,
  isUnderWay,
  stackUpdates,
  type Update,
  UpdateRequest,
} from '#features/applications/stack-updates/model.ts';
import { appendAudit } from '#features/cluster/api-access/core.ts';
import {
  Choices,
  Deployed,
  Digest,
  fitted,
  GIT_LIMITS,
  GIT_VERSION as since,
  Link,
  links,
  Policy,
  COMPARISON_FIELDS,
} from '../model.ts';
import {
  approvalDigest,
  followLatest,
  isDown,
  revisionOf,
  saveLink,
  WITHOUT_TRIAL,
  withoutRetry,
  withoutComparison,
  withRetry,
} from './link-state.ts';

// The commands that move a stack's link from state to state. README.md has the safety argument.

const NOT_LINKED = refused('not_found', 'it follows no repository; task-org git ls lists those that do');
const Target = { stack: StackName, stamp: Whole() };

function withLink(change: Change, target: { stack: string; stamp?: number }, run: (link: Link) => ApplyResult) {
  const link = links.get(change.state, target.stack);
  if (link === undefined) return NOT_LINKED;
  return link.stamp === (target.stamp ?? link.stamp) ? run(link) : refused('stale', 'its link was changed meanwhile');
}

/** The link once the stack runs `deployed`. */
function withDeployed(before: Link, deployed: Deployed): Link {
  const { approval: _, ...link } = withoutComparison(before);
  const failed = link.failed.filter((digest) => digest !== deployed.digest);
  return { ...link, deployed, failed, state: 'deployed', reason: '', isClaimed: true };
}

/** Records the result of a comparison that deploys nothing. Without `revision`, the comparison is repeated. */
export const recordComparison = defineCommand({
  name: 'git.compared',
  since,
  leaderOnly: true,
  schema: Closed({
    ...Target,
    ...COMPARISON_FIELDS,
    revision: Type.Optional(Whole()),
    deployed: Type.Optional(Deployed),
    /** The stack waits for an obstacle whose end only another try can detect. Since version 14. */
    isRetried: Type.Optional(Type.Literal(true)),
  }),
  apply: (change, { stack, stamp, revision, deployed, isRetried, ...result }) =>
    withLink(change, { stack, stamp }, (link) => {
      const compared = deployed ? withDeployed(link, deployed) : withoutComparison(link);
      const next = isRetried ? withRetry(compared, result.reason, change.at) : withoutRetry(compared);
      saveLink(change, stack, { ...next, ...result, ...(revision !== undefined && { comparedRevision: revision }) });
      return OK;
    }),
});

function audit(change: Change, stack: string, { repository, latest, approval }: Link): void {
  const entry = {
    ...{ id: `git-${change.index.toString(16)}`, at: change.at, node: peerName(change.state, change.by) },
    ...{ user: `git:${repository}`, role: 'operator' as const, address: 'git', status: 200 },
    ...{ method: 'PUT', path: `/v1/stacks/${stack}` },
    subject: `commit ${latest.commit.id.slice(0, 12)}${approval ? `, approved by ${approval.by}` : ''}`,
  };
  appendAudit.apply(change, { entries: [entry] });
}

/** Deploys a stack's latest inputs and marks its link in one entry, so that no master deploys them a second time. */
export const deployCommit = defineCommand({
  name: 'git.deploy',
  since,
  leaderOnly: true,
  schema: Closed({
    ...Target,
    after: Deployed,
    notes: COMPARISON_FIELDS.notes,
    deployment: DeployBody,
    /** Absent if a person has agreed to a deployment that no update can undo. */
    update: Type.Optional(Closed({ request: UpdateRequest, windowEnd: Type.Optional(Whole()) })),
  }),
  begins: (state, { deployment }, by) => deployStack.begins?.(state, deployment, by),
  apply: (change, { stack, stamp, after, notes = [], deployment, update }) =>
    withLink(change, { stack, stamp }, (before) => {
      const { state } = change;
      const result = update
        ? beginEdit.apply(change, { ...update, deployment, commit: after.commit })
        : deployStack.apply(change, deployment);
      if (!result.ok) return result;
      const link = { ...before, notes };
      const begun = activeUpdates.get(state, stack);
      const attempt = begun && { update: begun.id, after, ...(link.deployed && { before: link.deployed }) };
      saveLink(
        change,
        stack,
        attempt && begun.edit?.id === deployment.id
          ? {
              ...withoutComparison(link),
              ...(link.attempt && { earlierAttempt: link.attempt }),
              attempt,
              isClaimed: true,
              state: 'deploying',
              reason: '',
            }
          : { ...withDeployed(link, after), comparedRevision: revisionOf(state, stack) },
      );
      audit(change, stack, link);
      return OK;
    }),
});

/** Answers the questions of a held stack, or lets a failed digest be tried again. */
export const approve = defineCommand({
  name: 'git.approve',
  since,
  schema: Closed({ stack: StackName, digest: Digest, by: Str(64), choices: Choices }),
  apply: (change, { stack, digest, by, choices }) =>
    withLink(change, { stack }, (link) => {
      if (digest !== approvalDigest(link))
        return refused('stale', 'git or the stack has changed since you looked; review it again');
      if (link.isMissing) return refused('refused', 'git no longer has it');
      if (link.state === 'deploying' || (link.state === 'deployed' && !isDown(change.state, stack, link)))
        return refused('refused', `its latest commit is ${link.state === 'deployed' ? 'deployed' : 'being deployed'}`);
      const answered = [...new Set([...(link.approval?.answered ?? []), ...(link.questions ?? []).map(digestOf)])];
      saveLink(change, stack, {
        ...withoutComparison(link),
        ...{ state: 'pending', reason: '', failed: link.failed.filter((one) => one !== link.latest.digest) },
        approval: { ...link.approval, ...choices, by, answered: answered.slice(-2 * GIT_LIMITS.questions) },
      });
      return OK;
    }),
});

/** With null, the stack has its repository's policy again. */
export const setPolicy = defineCommand({
  name: 'git.set-policy',
  since,
  schema: Closed({ stack: StackName, policy: Null(Policy) }),
  apply: (change, { stack, policy }) =>
    withLink(change, { stack }, ({ policy: before, comparedRevision: _, ...link }) => {
      saveLink(change, stack, { ...link, ...(policy && { policy: { ...before, ...policy } }) });
      return OK;
    }),
});

export const unlink = defineCommand({
  name: 'git.unlink',
  since,
  schema: Closed({ stack: StackName }),
  apply: (change, { stack }) =>
    withLink(change, { stack }, (link) => {
      if (!link.isMissing) return refused('refused', `git still has it; first remove or move the folder ${link.path}`);
      links.delete(change, stack);
      return OK;
    }),
});

/** `cluster restore` imports links before their repository. An update of the exported cluster means nothing here. */
export const importLink = defineCommand({
  name: 'git.import-link',
  since,
  schema: Closed({ stack: StackName, link: Link }),
  apply: (change, { stack, link: { attempt: _, earlierAttempt: _earlier, approval: _approval, ...link } }) => {
    if (links.get(change.state, stack) === undefined) saveLink(change, stack, followLatest(link));
    return OK;
  },
});

/** Follows the link's update to its end, and also a rollback that a person requests later. */
function followUpdate(change: Change, stack: string, link: Link, update: Update): void {
  const { after, before } = link.attempt ?? {};
  if (after === undefined) return;
  if (isUnderWay(update)) {
    // After a later commit that changed no container, a rollback takes that commit back too.
    const attempt = { ...link.attempt, update: update.id, after: link.deployed ?? after };
    const undone = link.deployed && link.deployed.digest !== after.digest ? [after.digest] : [];
    const failed = [...new Set([...link.failed, ...undone])].slice(-GIT_LIMITS.failedDigests);
    if (link.state !== 'deploying')
      saveLink(change, stack, { ...withoutComparison(link), attempt, failed, state: 'deploying' });
    return;
  }
  if (link.state !== 'deploying') return;
  const isInPlace = update.applied !== undefined && update.rollback === undefined;
  const hasFailed = !update.isPostponed && !(isInPlace && update.state !== 'paused');
  const { deployed: _, earlierAttempt, ...rest } = link;
  const deployed = isInPlace ? after : before;
  const failed = [...new Set([...link.failed, ...(hasFailed ? [after.digest] : [])])].slice(-GIT_LIMITS.failedDigests);
  const undoable = update.applied === undefined && earlierAttempt && { attempt: earlierAttempt };
  const next: Link = { ...rest, ...(deployed && { deployed }), ...undoable, failed };
  const settled = { comparedRevision: revisionOf(change.state, stack) };
  const isOpen = update.isPostponed || (update.state === 'superseded' && isInPlace);
  const isLatest = link.latest.digest === after.digest;
  if (isLatest && update.isAfterError)
    saveLink(change, stack, withRetry({ ...next, ...settled }, update.reason, change.at));
  else if (isLatest && update.trial?.outcome === 'not-tried')
    saveLink(change, stack, {
      ...next,
      ...settled,
      state: 'held',
      reason: '',
      questions: [update.reason, WITHOUT_TRIAL],
    });
  else if (!isLatest || isOpen) saveLink(change, stack, followLatest(next));
  else if (hasFailed)
    saveLink(change, stack, { ...next, ...settled, state: 'failed', reason: fitted(outcomeOf(update)) });
  else saveLink(change, stack, { ...withDeployed(next, after), ...settled });
}

function outcomeOf({ state, reason, rollback, applied }: Update): string {
  const withData = rollback?.withData && applied?.backups.length ? ', with the data from before' : '';
  if (state === 'skipped') return `nothing was changed: ${reason}`;
  return state === 'paused' ? `its update is paused: ${reason}` : `it was rolled back${withData}: ${reason}`;
}

const UPDATE_KEY = new RegExp(`^(?:${activeUpdates.prefix}|${stackUpdates.prefix})/(.*)`);

export const outcomeHook: ApplyHook = {
  since,
  run: (change, command) => {
    const { state } = change;
    if (links.all(state).size === 0) return;
    const changed = new Set([...change.puts.keys()].flatMap((key) => UPDATE_KEY.exec(key)?.[1] ?? []));
    for (const stack of [...changed].sort()) {
      const link = links.get(state, stack);
      const all = [activeUpdates.get(state, stack), ...endedUpdates(state, stack)];
      const update = link && all.find((one) => one !== undefined && one.id === link.attempt?.update);
      if (link && update) followUpdate(change, stack, link, update);
    }
    if (command.type !== 'feature' || command.name !== removeStack.name) return;
    const { name } = command.body as { readonly name: string };
    const removed = links.get(state, name);
    if (removed === undefined) return;
    const { approval: _, ...link } = removed;
    if (link.isMissing) links.delete(change, name);
    else saveLink(change, name, { existed: true, ...(link.state === 'failed' ? link : followLatest(link)) });
  },
};
