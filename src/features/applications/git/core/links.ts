import { Type } from 'typebox';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { digestOf } from '#core/state/stable.ts';
import type { Change } from '#core/state/types.ts';
import type { ApplyResult } from '#model/commands.ts';
import { Closed, Null, Str, Whole } from '#model/record-schemas.ts';
import { peerName } from '#core/state/peer-name.ts';
import { DeployBody, deployStack } from '#features/applications/compose/core.ts';
import { StackName } from '#features/applications/compose/model.ts';
import { beginEdit } from '#features/applications/stack-updates/core.ts';
import { activeUpdates, UpdateRequest } from '#features/applications/stack-updates/model.ts';
import { appendAudit } from '#features/cluster/api-access/core.ts';
import { Choices, Deployed, Digest, GIT_LIMITS, Link, links, Policy, COMPARISON_FIELDS } from '../model.ts';
import {
  approvalDigest,
  followLatest,
  isDown,
  revisionOf,
  saveLink,
  withDeployed,
  withoutRetry,
  withoutComparison,
  withRetry,
} from './link-state.ts';

// The commands that move a stack's link from state to state. README.md has the safety argument.

const NOT_LINKED = refused('not_found', 'it follows no repository; task-org git ls lists those that do');
const Target = { stack: StackName, stamp: Whole() };

/** Refuses a command for an unknown stack, or one whose `stamp` shows that it was made for an earlier state of the link. */
function withLink(change: Change, target: { stack: string; stamp?: number }, run: (link: Link) => ApplyResult) {
  const link = links.get(change.state, target.stack);
  if (link === undefined) return NOT_LINKED;
  return link.stamp === (target.stamp ?? link.stamp) ? run(link) : refused('stale', 'its link was changed meanwhile');
}

/** Records the result of a comparison that deploys nothing. Without `revision`, the comparison is repeated. */
export const recordComparison = defineCommand({
  name: 'git.compared',
  leaderOnly: true,
  schema: Closed({
    ...Target,
    ...COMPARISON_FIELDS,
    revision: Type.Optional(Whole()),
    deployed: Type.Optional(Deployed),
    /** The stack waits for an obstacle whose end only another try can detect. */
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

/** The link once an update has begun to deploy `after`. `follow-update.ts` records how it ends. */
const withAttempt = (link: Link, update: number, after: Deployed): Link => ({
  ...withoutComparison(link),
  ...(link.attempt && { earlierAttempt: link.attempt }),
  attempt: { update, after, ...(link.deployed && { before: link.deployed }) },
  isClaimed: true,
  state: 'deploying',
  reason: '',
});

/** Deploys a stack's latest inputs and marks its link in one entry, so that no master deploys them a second time. */
export const deployCommit = defineCommand({
  name: 'git.deploy',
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
      // Files that change no container are deployed at once, even if an update was requested.
      if (begun?.edit?.id === deployment.id) saveLink(change, stack, withAttempt(link, begun.id, after));
      else saveLink(change, stack, { ...withDeployed(link, after), comparedRevision: revisionOf(state, stack) });
      audit(change, stack, link);
      return OK;
    }),
});

/** Answers the questions of a held stack, or lets a failed digest be tried again. */
export const approve = defineCommand({
  name: 'git.approve',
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
        state: 'pending',
        reason: '',
        failed: link.failed.filter((one) => one !== link.latest.digest),
        approval: { ...link.approval, ...choices, by, answered: answered.slice(-2 * GIT_LIMITS.questions) },
      });
      return OK;
    }),
});

/** With null, the stack has its repository's policy again. */
export const setPolicy = defineCommand({
  name: 'git.set-policy',
  schema: Closed({ stack: StackName, policy: Null(Policy) }),
  apply: (change, { stack, policy }) =>
    withLink(change, { stack }, ({ policy: before, comparedRevision: _, ...link }) => {
      saveLink(change, stack, { ...link, ...(policy && { policy: { ...before, ...policy } }) });
      return OK;
    }),
});

export const unlink = defineCommand({
  name: 'git.unlink',
  schema: Closed({ stack: StackName }),
  apply: (change, { stack }) =>
    withLink(change, { stack }, (link) => {
      if (!link.isMissing) return refused('refused', `git still has it; first remove or move the folder ${link.path}`);
      links.delete(change, stack);
      return OK;
    }),
});

/** `cluster restore` imports links before their repository. Updates and approvals of the exported cluster are dropped. */
export const importLink = defineCommand({
  name: 'git.import-link',
  schema: Closed({ stack: StackName, link: Link }),
  apply: (change, { stack, link: { attempt: _, earlierAttempt: _earlier, approval: _approval, ...link } }) => {
    if (links.get(change.state, stack) === undefined) saveLink(change, stack, followLatest(link));
    return OK;
  },
});
