import { excludedFrom } from '#core/backup/exclusions.ts';
import { runsOn } from '#core/backup/recovery-estimate.ts';
import { backupsFirst } from '#core/backup/repair.ts';
import { exemptMachine, othersNeeded } from '#core/backup/whole-backups.ts';
import { type DataSetId, type DataSetRecord, newestBackup } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { isThere } from '#services/api/task-data.ts';
import { commit } from '#services/commit.ts';
import type { SpaceItem } from '#storage/blobs/space-keeper.ts';
import { type BackupContext, commandMeta } from './context.ts';
import { isInVolume } from './volume-context.ts';

// The machine that runs a replicated task ends the holdings of large backups beyond `copies`, its own first, and with
// `history: one-machine` those of all but one machine.

/** A holder that is needed again within this time still has the backups. */
const KEEP_MS = 600_000;

/** The machines that stay holders, and whether the others go without delay. Undefined if all stay. */
function remaining(
  ctx: BackupContext,
  set: DataSetRecord,
): { readonly stay: NodeId[]; readonly isAsked: boolean } | undefined {
  const { peer, blobs } = ctx;
  const [newest, policy] = [newestBackup(set), peer.state().tasks.get(set.taskId)?.spec.backup];
  if (newest === undefined || policy === undefined || !isInVolume(ctx, set.id)) return undefined;
  const excluded = excludedFrom({ state: peer.state(), facts: peer.facts() }, set.id);
  const alive = newest.holders.filter((id) => isThere(peer)(id) && !excluded.includes(id));
  const others = alive.filter((id) => id !== peer.self);
  if (policy.history === 'one-machine')
    return { stay: (others.length > 0 ? others : alive).slice(0, 1), isAsked: true };
  if (policy.copies < 2 || !blobs.large.isLarge(newest.sizeBytes)) return undefined;
  const needed = othersNeeded(peer.state(), policy.copies);
  const exempt = exemptMachine(peer.state(), set, isThere(peer));
  const stay = others.length >= needed ? others : alive.filter((id) => id !== exempt);
  return stay.length >= needed ? { stay: stay.slice(0, policy.copies), isAsked: false } : undefined;
}

interface Surplus {
  readonly set: DataSetRecord;
  readonly stay: readonly NodeId[];
  readonly isAsked: boolean;
  isSurplus(id: NodeId): boolean;
}

function* surplusHere(ctx: BackupContext): Generator<Surplus> {
  const { peer } = ctx;
  for (const set of peer.state().dataSets.values()) {
    const { stay = [], isAsked = false } = (runsOn(peer.state(), set) === peer.self && remaining(ctx, set)) || {};
    const isSurplus = (id: NodeId): boolean => !stay.includes(id);
    if (stay.length > 0 && [...set.backups, ...set.branches].some(({ holders }) => holders.some(isSurplus)))
      yield { set, stay, isAsked, isSurplus };
  }
}

/** Newest first, and the newest with a question about every chunk. */
async function release(ctx: BackupContext, { set, stay, isSurplus }: Surplus, signal: AbortSignal): Promise<void> {
  const { peer, blobs, log } = ctx;
  let isFirst = true;
  for (const { root, sizeBytes, holders } of backupsFirst(set)) {
    if (!holders.some(isSurplus)) continue;
    const others = holders.filter((id) => id !== peer.self && isThere(peer)(id));
    const snapshot = { key: set.id, root, sizeBytes, others, isRepair: true, checksAll: isFirst };
    await blobs.getIndex({ root, holders }, signal);
    for (const to of stay)
      await (to === peer.self
        ? blobs.get({ root, holders, sizeBytes }, signal)
        : blobs.large.push(snapshot, to, signal));
    isFirst = false;
    const left = [...new Set([...holders.filter((id) => !isSurplus(id)), ...stay])];
    await commit(ctx, `the holders of ${set.id}`, {
      type: 'backup.holders',
      ...commandMeta(ctx),
      set: set.id,
      root,
      holders: left,
    });
    blobs.large.release(set.id, stay, true);
  }
  log.info({ set: set.id, holders: stay }, 'surplus copies of backups were released');
}

const tryRelease = (ctx: BackupContext, surplus: Surplus, signal: AbortSignal): Promise<boolean> =>
  release(ctx, surplus, signal).then(
    () => true,
    (error: unknown) => {
      ctx.log.debug({ set: surplus.set.id, error: String(error) }, 'release of surplus copies postponed');
      return false;
    },
  );

/** This machine's own surplus copies, which go without delay when space is short. Their release needs current records. */
export const surplusItems = (ctx: BackupContext): SpaceItem[] =>
  [...surplusHere(ctx)].flatMap((surplus) => {
    const { set, isSurplus } = surplus;
    const bytes = set.backups.findLast(({ holders }) => holders.includes(ctx.peer.self))?.sizeBytes ?? 0;
    const release = (signal: AbortSignal): Promise<boolean> => tryRelease(ctx, surplus, signal);
    return isSurplus(ctx.peer.self) ? { kind: 'surplus-copy', id: set.id, bytes, storeBytes: bytes, release } : [];
  });

/** Returns a function to call in every maintenance round, with current records. */
export function createSurplusRelease(ctx: BackupContext, signal: AbortSignal): () => Promise<void> {
  const { clock } = ctx;
  let surplusSince = new Map<DataSetId, number>();
  return async () => {
    const before = surplusSince;
    surplusSince = new Map();
    for (const surplus of surplusHere(ctx)) {
      const since = before.get(surplus.set.id) ?? clock.mono();
      surplusSince.set(surplus.set.id, since);
      if (surplus.isAsked || clock.mono() - since >= KEEP_MS) await tryRelease(ctx, surplus, signal);
    }
  };
}
