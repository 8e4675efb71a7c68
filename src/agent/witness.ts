import { hasLeft } from '#adapters/data-dir/cluster-change.ts';
import { loadCredentials } from '#adapters/data-dir/data-dir.ts';
import { isWitness, KEYLESS_WITNESS_VERSION, whyKeyStays } from '#core/state/witness.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { Log } from '#ports/log.ts';
import { isThere } from '#services/api/task-data.ts';
import { commit } from '#services/commit.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { startRounds } from '#services/rounds.ts';
import type { AgentAdapters } from './adapters.ts';
import type { LoadedSettings } from './settings.ts';

// A witness has no data key. One that has it, because it founded the cluster, joined under an earlier release or ran tasks before,
// deletes it once the other machines have taken over.

const CHECK_MS = 5000;

/** A machine without the data key can only be a witness, whatever its settings say. */
export async function withRole(loaded: LoadedSettings): Promise<LoadedSettings> {
  const { settings, dataDir } = loaded;
  // A damaged file is reported when the cluster is entered.
  const credentials = await loadCredentials(dataDir).catch(() => undefined);
  if (settings.witness || credentials?.dataKeys.length !== 0 || hasLeft(dataDir)) return loaded;
  const warning = 'witness: this machine stays one; to run tasks on it, run task-org node leave and join again';
  return { ...loaded, settings: { ...settings, witness: true }, warnings: [...loaded.warnings, warning] };
}

export function createKeyDeletion(deps: {
  /** The setting `witness`. */
  readonly isAskedFor: boolean;
  readonly driver: PeerDriver;
  readonly adapters: Pick<AgentAdapters, 'credentials' | 'clock'>;
  readonly onHostChanged: () => void;
  readonly log: Log;
}): FeatureService {
  const { driver, log } = deps;
  const { credentials, clock } = deps.adapters;
  const { peer } = driver;
  let obstacle: string | undefined;
  let rounds: { stop(): Promise<void> } | undefined;

  const isDue = (): boolean =>
    credentials.dataKeys.length > 0 && clusterSupports(peer.state(), KEYLESS_WITNESS_VERSION);

  async function round(): Promise<void> {
    if (!isDue() || !(await driver.readCurrent()).ok) return;
    const record = peer.state().peers.get(peer.self);
    if (record === undefined) return;
    const before = obstacle;
    obstacle = whyKeyStays(peer.state(), peer.self, isThere(peer));
    if (obstacle !== before) deps.onHostChanged();
    if (obstacle !== undefined) return;
    if (isWitness(peer.state(), peer.self)) {
      credentials.deleteDataKeys();
      return log.info({}, 'this witness has deleted the data key');
    }
    // The record comes first, because the others rely on every member that is not a witness to have the key.
    const { nodeId, name, addresses, labels, priority, availability } = record;
    const witness = { nodeId, name, addresses, labels, priority, availability, witness: true };
    const meta = { by: peer.self, at: clock.wall() };
    await commit(driver, 'becoming a witness', { type: 'peer.admit', ...meta, peer: witness, invitationId: null });
  }

  return {
    problems: () => (obstacle === undefined ? [] : [`this witness still has the data key, because ${obstacle}`]),
    start: () => {
      if (!deps.isAskedFor && !peer.state().peers.get(peer.self)?.witness) return;
      rounds = startRounds({ clock, pauseMs: CHECK_MS }, round, (error) =>
        log.debug({ error: String(error) }, 'deletion of the data key postponed'),
      );
    },
    stop: async () => await rounds?.stop(),
  };
}
