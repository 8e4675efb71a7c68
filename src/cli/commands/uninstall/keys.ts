import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { beginClusterChange, FORMER_IDS, hasLeft } from '#adapters/data-dir/cluster-change.ts';
import { writeWhole } from '#adapters/data-dir/data-dir.ts';
import { lostWithMachine } from '#core/backup/history-loss.ts';
import { keyHolders } from '#core/state/witness.ts';
import { nodeId } from '#model/ids.ts';
import type { PeerRecord } from '#model/records.ts';
import { isArchive, namesIn, type Peer, readIds, readRecords } from './peer.ts';

// Deletes a cluster's keys from a data directory that stays, unless they may be the only means to read some data.

/** The records are among them, because they hold the cluster secret and the join tokens. */
const KEY_FILES = ['cluster.json', 'identity.key', 'network/wireguard.pem', 'db', 'votes', 'epochs'];

/** `dir` holds one cluster's files. */
async function whyKeysStay(dir: string, node: string | undefined, hasGone: boolean): Promise<string | undefined> {
  // An archive has neither only if the peer gave up an empty cluster to join another.
  if (hasGone && !['identity.key', 'left'].some((file) => existsSync(join(dir, file)))) return undefined;
  const state = await readRecords(dir).catch(() => undefined);
  if (state === undefined || node === undefined) return 'its records cannot be read';
  const self = nodeId(node);
  if (keyHolders(state).every((id) => id === self)) return 'no other machine has them';
  if (!hasGone && state.peers.has(self)) return 'this machine has not left its cluster';
  // Only members count as holders.
  state.peers.set(self, { nodeId: self } as PeerRecord);
  const [lost] = lostWithMachine(state, self);
  return lost && `only this machine has some data of ${lost.set}`;
}

/** Returns where keys stay, and why. Call it once the peer has stopped. It can be repeated after a crash. */
export async function deleteKeys({ dir: dataDir }: Peer): Promise<{ dir: string; reason: string }[]> {
  // The clones hold deploy keys, and are fetched again when needed.
  await rm(join(dataDir, 'git-clones'), { recursive: true, force: true });
  const kept: { dir: string; reason: string }[] = [];
  for (const name of ['', ...namesIn(dataDir).filter(isArchive)]) {
    const dir = join(dataDir, name);
    if (!existsSync(join(dir, FORMER_IDS))) {
      const ids = await readIds(dir);
      if (!existsSync(join(dir, 'cluster.json'))) continue;
      const reason = await whyKeysStay(dir, ids.node, name !== '' || hasLeft(dir));
      if (reason !== undefined) {
        kept.push({ dir, reason });
        continue;
      }
      // The next start then begins as a new machine.
      if (name === '') await beginClusterChange(dir);
      await writeWhole(join(dir, FORMER_IDS), Buffer.from(JSON.stringify(ids)));
    }
    for (const file of KEY_FILES) await rm(join(dir, file), { recursive: true, force: true });
  }
  return kept;
}
