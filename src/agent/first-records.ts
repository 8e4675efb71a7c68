import { RECORDS_VERSION } from '../model/wire.ts';
import { randomBytes } from 'node:crypto';
import { loadEpoch, saveEpoch } from '../adapters/data-dir/epoch-file.ts';
import { recordedTerms } from '../core/lease/terms.ts';
import type { PeerDriver } from '../driver/peer-driver.ts';
import type { ClusterId } from '../model/ids.ts';
import type { PeerRecord } from '../model/records.ts';
import type { PeerSettings } from '../model/config-schema.ts';
import type { Clock } from '../ports/clock.ts';
import { expectOk } from '../services/api/context.ts';
import type { CredentialStore } from './credentials.ts';
import { firstEntry } from './epochs.ts';

// What a new master has to write before anything else where there is nobody before it: a new cluster's record, or a new epoch's.

export interface FirstRecords {
  /** Who founded the cluster, and its terms. */
  found(): Promise<void>;
  /** After a recovery by force from this peer. Nothing where there was none. */
  beginEpoch(): Promise<void>;
}

export function createFirstRecords(deps: {
  readonly driver: () => PeerDriver;
  readonly keeper: CredentialStore;
  readonly settings: PeerSettings;
  readonly clusterId: ClusterId;
  readonly dataDir: string;
  readonly clock: Clock;
  readonly about: () => Omit<PeerRecord, 'availability' | 'admittedAt'>;
}): FirstRecords {
  const { keeper, dataDir, clock } = deps;
  return {
    found: async () => {
      const driver = deps.driver();
      if (driver.peer.state().cluster === undefined) {
        const cluster = {
          clusterId: deps.clusterId,
          epoch: 1,
          epochId: randomBytes(8).toString('hex'),
          name: '',
          ...recordedTerms(deps.settings.lease),
        };
        const founder = { ...deps.about(), availability: 'active' as const };
        const command = {
          type: 'cluster.init' as const,
          by: driver.peer.self,
          at: clock.wall(),
          cluster: { ...cluster, version: RECORDS_VERSION },
          founder,
        };
        expectOk(await driver.propose(command), 'founding');
      }
      keeper.founded();
    },
    beginEpoch: async () => {
      const driver = deps.driver();
      const entry = firstEntry(await loadEpoch(dataDir));
      if (entry === undefined) return;
      if (driver.peer.state().cluster?.epochId !== entry.epochId)
        expectOk(await driver.propose({ ...entry, by: driver.peer.self, at: clock.wall() }), 'recovery');
      await saveEpoch(dataDir, { step: 'member', id: entry.epochId, incarnation: 0, peers: [] });
    },
  };
}
