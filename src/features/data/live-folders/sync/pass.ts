import { join } from 'node:path';
import { within } from '#model/databases.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { Agreement } from './agreement.ts';
import { databasesOf, isLarge, realFiles } from './base.ts';
import { carryOut, type Work } from './carry-out.ts';
import { fromLatin1, isUnread, nameOf, type Side, SIDES, sameContent, type Trees, toLatin1 } from './entries.ts';
import type { VolumeSession } from './model.ts';
import { type Action, plan, type Rules, writesTo } from './plan.ts';
import { inspectProject, ownComposeFile, type Project } from './project.ts';

// One pass over two trees that have just been scanned: reads what has changed, plans, and carries the plan out.

/** Deletions wait until none has happened for this long, because they may be the start of an `rm -r` of the whole project. */
export const SETTLE_MS = 400;
const BUSY_MS = 250;

export interface PassContext extends Pick<Work, 'directory' | 'mirrors' | 'replaced' | 'keptAt'> {
  readonly agreement: Agreement;
  readonly session: VolumeSession;
  /** A command waits, so nothing is put off. */
  readonly isFlush: boolean;
  /** A missing path is to be created from the volume. */
  readonly fill: boolean;
  /** A directory that has just been replaced may be left alone while files arrive in it. */
  readonly mayWait: boolean;
  /** A backup was taken just before, so files of the application may be deleted. */
  readonly isGuarded: boolean;
  readonly signal: AbortSignal;
}

export interface Outcome {
  /** When to try what this pass has put off. */
  readonly againInMs?: number;
  /** One of the owner's edits that was put off. */
  readonly undelivered?: string;
  /** Why the two sides cannot agree. */
  readonly problem?: string;
  /** The pass did not get to its end. */
  readonly isInterrupted?: boolean;
  /** What the synchronizer must do before the next pass. */
  readonly next?: 'wait' | 'guard' | 'promote';
  /** With `guard`: the names of the files that are to be deleted. */
  readonly deleted?: readonly string[];
  readonly planMs?: number;
}

export async function runPass(ctx: PassContext): Promise<Outcome> {
  const { agreement, mirrors, session, isFlush } = ctx;
  const trees = { host: mirrors.host.entries, volume: mirrors.volume.entries };
  const project = await inspectProject(ctx.directory, session.projectFile ?? ownComposeFile(ctx.directory, trees.host));
  const standing = agreement.standing(trees.host, project.stamp);
  const problem = obstacle(ctx, trees, project, standing === 'same');
  if (problem !== undefined) return { problem };
  const isFilling = standing.startsWith('other') && performance.now() - mirrors.host.changedAt < SETTLE_MS;
  if (isFilling && ctx.mayWait && !isFlush) return { next: 'wait', againInMs: SETTLE_MS };

  // Only the host has the name of a single file.
  const databases = trees.host.get('')?.isDatabase ? [['']] : databasesOf(trees.volume);
  const isMountable = session.mayPromote && trees.host.get('')?.kind === 'directory' && !project.isInside;
  const wantsMount = isMountable && (databases.length > 0 || SIDES.some((side) => isLarge(trees[side])));
  const frozen = new Set(session.isRunning || mirrors.volume.hasJournal ? databases.flat() : []);
  const isUnwanted = (path: string): boolean => wantsMount && !trees.host.has(path) && !agreement.base.has(path);
  const unread = await readChanged(ctx, within(frozen), isUnwanted, isFlush || standing !== 'same');
  agreement.adopt(trees, project.stamp, ctx.fill);

  const { base } = agreement;
  const isSettled = isFlush || performance.now() - mirrors.host.removedAt >= SETTLE_MS;
  const isEmptied = agreement.isVacant || !realFiles(trees.host).some(() => true);
  const isWritten = (path: string): boolean => !sameContent(trees.volume.get(path), base.get(path)?.volume);
  const written = databases.length === 0 ? [] : [...trees.volume.keys(), ...base.keys()].filter(isWritten);
  const rules: Rules = {
    frozen,
    bound: new Set(['', ...session.bound.map(toLatin1)]),
    holdsDeletions: !isSettled || isEmptied || !project.isPresent,
    isProtected: project.isProtected,
    prefersVolume: within(databases.filter((paths) => written.some(within(paths))).flat()),
  };
  const startedAt = performance.now();
  const all = plan(base, trees, rules);
  const planMs = performance.now() - startedAt;
  const deletesData = (action: Action): boolean =>
    action.type === 'remove' && action.side === 'volume' && base.get(action.path)?.writer !== 'host';
  const deleted = all.filter(deletesData).map(({ path }) => fromLatin1(nameOf(path)));
  const needsGuard = !ctx.isGuarded && !session.isReadOnly && deleted.length > 0;
  const planned = needsGuard ? plan(base, trees, { ...rules, holdsDeletions: true }) : all;
  const refused = session.isReadOnly ? planned.find((action) => writesTo(action, 'volume')) : undefined;
  const isAllowed = (action: Action): boolean =>
    writesTo(action, 'volume') ? !session.isReadOnly : !(wantsMount && writesTo(action, 'host'));
  const outcome = { planMs, ...(await carryOutAll(ctx, rules.bound, planned.filter(isAllowed))) };

  if (outcome.problem !== undefined) return outcome;
  if (refused) return { problem: `${shown(ctx, refused.path)} is delivered when its service starts` };
  if (needsGuard) return { next: 'guard', deleted, againInMs: 0, undelivered: ctx.directory };
  if (unread.host !== undefined) return { ...outcome, againInMs: BUSY_MS, undelivered: shown(ctx, unread.host) };
  if (!isSettled) return { ...outcome, againInMs: SETTLE_MS - (performance.now() - mirrors.host.removedAt) };
  if (wantsMount && outcome.undelivered === undefined) return { next: 'promote' };
  const edited =
    frozen.size > 0 &&
    trees.host
      .keys()
      .filter(within(frozen))
      .find((path) => isEdited(ctx, path));
  return {
    ...outcome,
    ...(unread.volume !== undefined && { againInMs: BUSY_MS }),
    ...(typeof edited === 'string' && {
      problem: `${shown(ctx, edited)} is a database in use; stop its service to deliver it`,
    }),
  };
}

const shown = ({ directory }: PassContext, path: string): string => join(directory, fromLatin1(path));

function isEdited({ mirrors, agreement }: PassContext, path: string): boolean {
  const entry = mirrors.host.entries.get(path);
  return entry?.kind === 'file' && entry.sizeBytes > 0 && !sameContent(entry, agreement.base.get(path)?.host);
}

/** Returns why nothing may be changed on either side. */
function obstacle(
  { session, fill }: PassContext,
  trees: Trees,
  project: Project,
  isKnown: boolean,
): string | undefined {
  const host = trees.host.get('');
  const volume = trees.volume.get('');
  if (volume === undefined) return 'its volume does not have it';
  if (!project.isPresent && !(isKnown && host))
    return `${session.projectFile ?? 'the directory above it'} is missing; if it has moved, run task-org up there`;
  if (host === undefined) return fill ? undefined : 'it is missing; task-org up fills it from the cluster';
  return host.kind === volume.kind ? undefined : `it is not a ${volume.kind}, as it is in its volume`;
}

/** Reads the files whose content is not known. Returns one path of each side that is still unread. */
async function readChanged(
  { mirrors, agreement }: PassContext,
  isInUse: (path: string) => boolean,
  isUnwanted: (path: string) => boolean,
  isUrgent: boolean,
): Promise<Partial<Record<Side, string>>> {
  const others = SIDES.flatMap((side) => [...mirrors[side].entries].filter(([, { kind }]) => kind === 'other'));
  const isSkipped = within(others.map(([path]) => path));
  const unread: Partial<Record<Side, string>> = {};
  for (const side of SIDES)
    for (const [path, entry] of mirrors[side].entries) {
      if (!isUnread(entry) || isSkipped(path) || (side === 'volume' && (isInUse(path) || isUnwanted(path)))) continue;
      await mirrors[side].read(path, agreement.base, isUrgent);
      if (isUnread(mirrors[side].entries.get(path))) unread[side] = path;
    }
  return unread;
}

/** One file's failure does not hold up the others. The base is saved once the changes that it records are durable. */
async function carryOutAll(ctx: PassContext, bound: Rules['bound'], actions: readonly Action[]): Promise<Outcome> {
  const { agreement, mirrors, signal } = ctx;
  const onConflict = (path: string, suffix: string): void => agreement.addConflict(shown(ctx, path) + suffix);
  const work: Work = { ...ctx, base: agreement.base, bound, onConflict };
  let outcome: Outcome = {};
  agreement.isUnsaved ||= actions.length > 0;
  for (const action of actions) {
    signal.throwIfAborted();
    try {
      const isDone = await carryOut(work, action);
      if (isDone && action.type === 'copy' && action.path === '') agreement.onRootCreated();
      if (isDone && !(action.type === 'copy' && action.keepsAside === 'volume')) continue;
      const undelivered = writesTo(action, 'volume') && shown(ctx, action.path);
      outcome = { ...outcome, againInMs: BUSY_MS, ...(undelivered && { undelivered }) };
    } catch (error) {
      if (hasCode(error, 'unreachable', 'aborted')) throw error;
      outcome = { problem: `${shown(ctx, action.path)}: ${toTaskOrgError(error).message}`, ...outcome };
    }
  }
  for (const side of SIDES)
    if (actions.some((action) => writesTo(action, side))) await mirrors[side].access('sync', {});
  if (signal.aborted) throw new TaskOrgError('aborted', 'it is no longer synchronized');
  if (agreement.isUnsaved) await agreement.save();
  await ctx.replaced.prune();
  return outcome;
}
