import { clusterSupports } from '#model/cluster-version.ts';
import { LOSSES_VERSION } from '#model/rewrites.ts';
import { commit } from '#services/commit.ts';
import { awaitedReturns, recordReturned } from '../core-returned.ts';
import { type BackupContext, commandMeta } from './context.ts';

// Compares each new backup that is stored here with those from before a loss, so that a hold ends once its files are back.

const TIMEOUT_MS = 60_000;

type Deps = Pick<BackupContext, 'peer' | 'propose' | 'clock' | 'log'> & {
  readonly trees: Pick<BackupContext['trees'], 'hasFilesOf'>;
};

/** Returns a function to call in every maintenance round. A comparison that fails is repeated in the next one. */
export function createReturnCheck(deps: Deps, signal: AbortSignal): () => Promise<void> {
  const { peer, trees, log } = deps;
  let lacking = new Set<string>();

  return async () => {
    const state = peer.state();
    if (!clusterSupports(state, LOSSES_VERSION)) return;
    const before = lacking;
    lacking = new Set();
    for (const id of [...(state.dataSetsByHolder.get(peer.self) ?? [])]) {
      const set = state.dataSets.get(id);
      if (!set?.backups.at(-1)?.holders.includes(peer.self)) continue;
      for (const request of awaitedReturns(set)) {
        const { from, root } = request;
        const key = `${from} ${root}`;
        try {
          const limited = AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]);
          if (before.has(key) || !(await trees.hasFilesOf(request, limited))) lacking.add(key);
          else
            await commit(
              deps,
              `the return of files to ${id}`,
              recordReturned.create(commandMeta(deps), { set: id, from, root }),
            );
        } catch (error) {
          signal.throwIfAborted();
          log.debug({ set: id, error: String(error) }, 'the check for files that were put back is postponed');
        }
      }
    }
  };
}
