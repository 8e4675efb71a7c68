import { GIVE_WAY_ORDER, type Need } from '#core/space/give-way.ts';
import { everySecond, thinnable } from '#core/state/backup-retention.ts';
import { policyOfSet } from '#core/state/apply-data.ts';
import type { BackupRecord, DataSetId } from '#model/backups.ts';
import type { ChunkUsage } from '#ports/chunk-store.ts';
import { commit } from '#services/commit.ts';
import { type BackupContext, commandMeta } from './context.ts';

// Thins tiered history while this machine's chunk store is nearly full, so that old backups do not crowd out new ones. Everything else
// that can give way does so first.

/** Thinning starts when less than this share of the store's capacity is left. */
const RESERVE_SHARE = 0.2;
/** A history that cannot free this share of what the store uses is not worth losing. */
const WORTHWHILE_SHARE = 0.01;
/** Histories halved in one pass. */
const SETS_PER_PASS = 8;
const CHECK_EVERY_MS = 60_000;
/** Recently used chunks outlive their backup for a while, so the effect of a pass shows late. */
const PAUSE_AFTER_PASS_MS = 5 * 60_000;

type Deps = Pick<BackupContext, 'peer' | 'propose' | 'clock'> & {
  readonly blobs: Pick<BackupContext['blobs'], 'usage'> & Partial<Pick<BackupContext['blobs'], 'space'>>;
};

interface History {
  readonly set: DataSetId;
  readonly backups: readonly BackupRecord[];
}

const total = ({ backups }: History, field: 'sizeBytes' | 'newBytes'): number =>
  backups.reduce((sum, backup) => sum + backup[field], 0);

function needsThinning({ usedBytes, availableBytes, freeBytes, ballastBytes }: ChunkUsage): boolean {
  // Other files have filled the disk: even an empty store could not take a backup.
  if (usedBytes + freeBytes <= ballastBytes) return false;
  return availableBytes < RESERVE_SHARE * (usedBytes + availableBytes);
}

const needOf = ({ usedBytes, availableBytes }: ChunkUsage): Need => ({
  use: 'backup',
  bytes: RESERVE_SHARE * (usedBytes + availableBytes),
  minGainBytes: WORTHWHILE_SHARE * usedBytes,
  kinds: GIVE_WAY_ORDER,
});

/** The thinnable backups stored here, by data set. The set whose backups added the most bytes comes first. */
function historiesHere({ peer, clock }: Deps): History[] {
  const state = peer.state();
  const histories = [...(state.dataSetsByHolder.get(peer.self) ?? [])].flatMap((id) => {
    const set = state.dataSets.get(id);
    const candidates = set === undefined ? [] : thinnable(set, policyOfSet(state, set), clock.wall());
    const backups = candidates.filter(({ holders }) => holders.includes(peer.self));
    return backups.length === 0 ? [] : [{ set: id, backups }];
  });
  return histories.sort((a, b) => total(b, 'newBytes') - total(a, 'newBytes'));
}

/** Returns a function to call in every maintenance round. Errors of `collect`, the garbage collector, propagate. */
export function createThinning(deps: Deps, collect: () => Promise<void>, signal: AbortSignal): () => Promise<void> {
  const { blobs, clock } = deps;
  let dueAt = Number.NEGATIVE_INFINITY;

  return async () => {
    if (clock.mono() < dueAt) return;
    if (historiesHere(deps).length === 0 || !needsThinning(await blobs.usage(signal))) {
      dueAt = clock.mono() + CHECK_EVERY_MS;
      return;
    }
    // Collect garbage before giving up any history.
    await collect();
    dueAt = clock.mono() + PAUSE_AFTER_PASS_MS;
    const thinned = new Set<DataSetId>();
    while (thinned.size < SETS_PER_PASS) {
      const usage = await blobs.usage(signal);
      const next = historiesHere(deps).find(
        (history) => !thinned.has(history.set) && total(history, 'sizeBytes') >= WORTHWHILE_SHARE * usage.usedBytes,
      );
      if (next === undefined || !needsThinning(usage)) return;
      if (thinned.size === 0 && (await blobs.space?.makeRoom(needOf(usage), signal))) return;
      const { set } = next;
      const roots = everySecond(next.backups).map((backup) => backup.root);
      await commit(deps, `thinning of ${set}`, { type: 'backup.thin', ...commandMeta(deps), set, roots });
      thinned.add(set);
      await collect();
    }
  };
}
