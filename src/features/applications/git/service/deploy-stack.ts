import { join } from 'node:path';
import { hasCode } from '#model/errors.ts';
import { type ApiContext, commitAndApply, metaOf, type Permit } from '#services/api/context.ts';
import { presentRevision } from '#features/applications/compose/core.ts';
import { stacks, stackTasks } from '#features/applications/compose/model.ts';
import { deployEdit, type Handover } from '#features/applications/compose/service.ts';
import { isStopped } from '#features/applications/stack-updates/core.ts';
import { UPDATE_DEFAULTS } from '#features/applications/stack-updates/model.ts';
import { whyWaiting } from '#features/applications/stack-updates/service.ts';
import type { StackLookups } from '#features/cluster/api-access/service.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { hasServices, policyOf, revisionOf, wantsTrial, windowAt } from '../core/link-state.ts';
import { deployCommit, recordComparison } from '../core/links.ts';
import { decide } from '../core/decision.ts';
import { sealDifference } from '../credentials.ts';
import { describeError, mayPass } from '../errors.ts';
import { fitted, type Link } from '../model.ts';
import type { Answers, KnownStack, Source } from '../runner/protocol.ts';
import { permitOfPush } from './access.ts';
import type { Runner } from './runner.ts';

// Compares one stack with its files in git, and deploys them or records why not.

export interface Dependencies {
  readonly api: ApiContext;
  readonly volumes: VolumeTransfers;
  readonly lookups: StackLookups;
  /** Names the machines on which Docker has a project of this name. */
  readonly findUnderDocker: (stack: string) => Promise<string[]>;
}

export interface Round extends Dependencies {
  readonly runner: Runner;
  readonly source: Source;
  readonly signal: AbortSignal;
}

type Found = Answers['compare'];
type ComparisonResult = Omit<Parameters<typeof recordComparison.create>[1], 'stack' | 'stamp'>;

export const knownStack = (stack: string, { path, sharedName, deployed, attempt }: Link): KnownStack => ({
  stack,
  path,
  sharedName,
  fromGit: (deployed ?? attempt?.after)?.paths ?? [],
  formerDirectory: (deployed ?? attempt?.after)?.formerDirectory,
});

/** Says why a stack whose files are fine cannot be deployed now. */
export function whyNotNow(api: ApiContext, stack: string, link: Link): string | undefined {
  const [state, now] = [api.driver.peer.state(), api.clock.wall()];
  if (isStopped(state, stack)) return 'the stack is stopped';
  const window = link.approval?.now ? undefined : policyOf(state, link).window;
  const { opensAt = Infinity } = (window && windowAt(window, now)) ?? {};
  if (window && opensAt > now)
    return opensAt === Infinity ? 'its window never opens' : `its window opens at ${new Date(opensAt).toISOString()}`;
  return whyWaiting(api, stack);
}

function send(
  round: Round,
  stack: string,
  link: Link,
  found: Found,
  basis: number,
  how: { handover?: Handover; permit?: Permit },
) {
  const { api, volumes, signal } = round;
  const state = api.driver.peer.state();
  // A live folder's guard against rm -r needs the path of the Compose file beside it.
  const kept = found.hasLiveFolders ? stacks.get(state, stack)?.source : undefined;
  const source = kept ?? `git ${join(link.repository, link.path)}`;
  const keepStopped = stackTasks(state, stack).flatMap(({ spec, desired }) => (desired === 'stopped' ? spec.name : []));
  const author = { by: `git:${link.repository} ${link.latest.commit.id.slice(0, 7)}`, origin: 'api' as const };
  const { handover, permit } = how;
  const ctx = { api: { ...api, permit }, volumes, author, signal, ...(handover && { handover }) };
  const request = { ...found.request, source, basis, dryRun: handover === undefined };
  return deployEdit(ctx, stack, { ...request, ...(keepStopped.length > 0 && { keepStopped }) });
}

const permitFor = ({ api, lookups }: Round, stack: string, link: Link): Permit =>
  permitOfPush(api.driver.peer.state(), lookups, stack, link);

async function privilegeOf(round: Round, stack: string, link: Link, found: Found, basis: number) {
  try {
    return void (await send(round, stack, link, found, basis, { permit: permitFor(round, stack, link) }));
  } catch (error) {
    if (!hasCode(error, 'forbidden')) throw error;
    return (error as Error).message;
  }
}

function updateOf({ api }: Round, link: Link) {
  const { approval } = link;
  const { monitorMs, waitTimeoutMs, window } = { ...UPDATE_DEFAULTS, ...policyOf(api.driver.peer.state(), link) };
  const windowEnd = window && !approval?.now ? windowAt(window, api.clock.wall())?.closesAt : undefined;
  const request = {
    monitorMs,
    waitTimeoutMs,
    ...(approval?.force && { force: true }),
    ...(wantsTrial(api.driver.peer.state(), link) && { try: true }),
  };
  return { request, ...(windowEnd !== undefined && { windowEnd }) };
}

/** The result for an obstacle outside git. */
const obstructed = (reason: string): ComparisonResult => ({ state: 'waiting', reason, isRetried: true });

/** Only a mistake in the commit's files is final. Whatever else the cluster refuses depends on its state, which may change. */
export function resultOfError(api: ApiContext, stack: string, link: Link, error: unknown): ComparisonResult {
  const reason = fitted(describeError(error));
  if (mayPass(error)) return link.retry ? obstructed(reason) : { state: 'pending', reason };
  if (hasCode(error, 'invalid_input', 'too_large')) return { state: 'invalid', reason };
  // Another stack may have taken its turn since `whyNotNow`.
  const busy = hasCode(error, 'refused') && link.retry === undefined ? whyWaiting(api, stack) : undefined;
  return busy === undefined ? obstructed(reason) : { state: 'waiting', reason: fitted(busy) };
}

/** Returns the result to record, or undefined if the deployment has recorded one. */
async function carryOut(round: Round, stack: string, link: Link): Promise<ComparisonResult | undefined> {
  const { api, runner, source } = round;
  const { state } = api.driver.peer;
  const basis = presentRevision(state(), stack);
  const { by: _, answered: _answered, ...choices } = link.approval ?? {};
  const found = await runner.ask('compare', {
    source,
    known: knownStack(stack, link),
    deployed: link.deployed,
    choices,
  });
  // The cluster's variables may select other files than at the scan. The next round scans again.
  if (found.after.digest !== link.latest.digest) return { state: 'pending', reason: 'its inputs have changed' };
  const [after, { notes }] = [{ ...found.after, commit: link.latest.commit }, found];
  const privilege = found.changesTasks ? await privilegeOf(round, stack, link, found, basis) : undefined;
  const underDocker = hasServices(state(), stack) ? [] : await round.findUnderDocker(stack);
  const decision = decide(state(), stack, link, { ...found, privilege, underDocker });
  const difference = sealDifference(api.dataKeys, stack, found.difference);
  if (decision.action === 'keep')
    return decision.state === 'failed'
      ? { state: 'failed', reason: link.reason || 'its update is paused', difference }
      : { state: 'deployed', reason: '' };
  if (decision.action === 'refuse') return obstructed(fitted(decision.reason));
  if (decision.action === 'hold')
    return { state: 'held', reason: '', questions: decision.questions, difference, notes };
  const obstacle = decision.action === 'deploy' ? whyNotNow(api, stack, link) : undefined;
  if (obstacle !== undefined) return { state: 'waiting', reason: fitted(obstacle), difference, notes };
  await runner.ask('upload', {});
  const update = found.irreversible === undefined ? updateOf(round, link) : undefined;
  let isCommitted = false;
  const command: Handover['command'] = (deployment) => {
    isCommitted = true;
    return deployCommit.create(metaOf(api), {
      stack,
      stamp: link.stamp,
      after,
      notes,
      deployment,
      ...(update && { update }),
    });
  };
  const permit = found.changesTasks && privilege === undefined && { permit: permitFor(round, stack, link) };
  await send(round, stack, link, found, basis, { handover: { command, isGuarded: update !== undefined }, ...permit });
  return isCommitted ? undefined : { state: 'deployed', reason: '', deployed: after, notes };
}

/** Resolves with false if the stack has to be compared again after a pause. */
export async function deployStack(round: Round, stack: string, link: Link): Promise<boolean> {
  const { api, signal } = round;
  const revision = revisionOf(api.driver.peer.state(), stack);
  const result = await carryOut(round, stack, link).catch((error: unknown): ComparisonResult => {
    signal.throwIfAborted();
    if (mayPass(error))
      api.log.warn({ stack, reason: describeError(error) }, 'a stack will be compared with git again');
    return resultOfError(api, stack, link, error);
  });
  if (result === undefined) return true;
  const isFinal = result.state !== 'pending';
  // A stack that is held, for example, stays so while it cannot be compared.
  if (!isFinal && (link.state !== 'pending' || link.reason === result.reason)) return false;
  const body = { stack, stamp: link.stamp, ...result, ...(isFinal && { revision }) };
  await commitAndApply(api, `stack ${stack}`, recordComparison.create(metaOf(api), body));
  return isFinal;
}
