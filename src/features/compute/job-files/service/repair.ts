import { isPresent } from '#core/backup/repair.ts';
import type { Command } from '#model/commands.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { isThere } from '#services/api/task-data.ts';
import { commit } from '#services/commit.ts';
import { startRounds } from '#services/rounds.ts';
import { type HolderRepair, repairHolders } from '#storage/blobs/repair-holders.ts';
import type { BlobService, StoredSnapshot } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';
import { type HolderHealth, repairOf } from '../core/repair.ts';

const ROUND_MS = 5000;

type RecordedSnapshot = StoredSnapshot & { readonly id: string };

/** A table whose records name snapshots. */
export interface SnapshotRecords {
  list(): Iterable<RecordedSnapshot>;
  setHolders(id: string, holders: NodeId[]): Command;
}

/** Copies every snapshot that has lost a holder to another machine. */
export function startRepair(ctx: FeatureContext, blobs: BlobService, tables: readonly SnapshotRecords[]) {
  const { driver, clock, log } = ctx;
  const { peer } = driver;
  const isAlive = isThere(peer);
  const health: HolderHealth = {
    isAlive,
    counts: (id) =>
      peer.state().peers.get(id)?.availability === 'active' &&
      !peer.state().peers.get(id)?.witness &&
      (isAlive(id) || isPresent(peer.members().get(id), clock.mono())),
  };

  async function record(table: SnapshotRecords, { id, holders }: RecordedSnapshot, added: NodeId[]): Promise<void> {
    // A holder that is down stays listed, because it may return when the others are gone.
    const members = holders.filter((one) => peer.state().peers.has(one));
    const next = new Set([...members.filter(isAlive), ...added, ...members]);
    await commit(driver, 'a new holder', table.setHolders(id, [...next].slice(0, LIMITS.holdersPerBackup)));
    log.info({ id, holders: added }, 'job files have new holders');
  }

  function* repairsDue(): Generator<HolderRepair> {
    for (const table of tables)
      for (const snapshot of [...table.list()]) {
        const needed = repairOf(snapshot.holders, health);
        if (needed?.by !== peer.self) continue;
        const onFailure = (to: NodeId, error: unknown): void =>
          log.warn({ id: snapshot.id, to, error: String(error) }, 'a machine did not store its copy of job files');
        const { missing } = needed;
        yield { snapshot, key: snapshot.root, missing, onFailure, record: (added) => record(table, snapshot, added) };
      }
  }

  const round = (): Promise<void> => repairHolders({ blobs, log }, repairsDue(), signal);
  const { signal, stop } = startRounds({ clock, pauseMs: ROUND_MS }, round, (error) =>
    log.debug({ error: String(error) }, 'repair of job files postponed'),
  );
  return { stop };
}
