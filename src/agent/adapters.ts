import { IpcSupervisorLink } from '#adapters/boot-probe/ipc-boot-link.ts';
import { createSystemClock, createSystemRandom } from '#adapters/clock/system-clock.ts';
import { loadIdentity, prepareDataDir } from '#adapters/data-dir/data-dir.ts';
import type { EpochFile } from '#adapters/data-dir/epoch-file.ts';
import { openLevelStore } from '#adapters/level/level-store.ts';
import { createLibp2pTransport, type Libp2pTransport } from '#adapters/libp2p/transport.ts';
import type { PeerSettings } from '#model/config-schema.ts';
import type { Clock, RandomSource } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { Store, StoreContents } from '#ports/store.ts';
import { type Supervisors, createSupervisors } from './supervisors.ts';
import { type CredentialStore, createCredentialStore } from './credentials.ts';
import { beginEpoch, prepareEpoch } from './epochs.ts';
import { enterCluster } from './join.ts';
import { withFounderVote } from './restore.ts';
import { openRuntimes } from './runtimes.ts';
import { checkDataDir } from '#adapters/data-dir/format.ts';
import { finishClusterChange } from '#adapters/data-dir/cluster-change.ts';
import { refuseTrialInOlderCluster } from '#features/cluster/peer-upgrades/service.ts';

export interface AgentAdapters {
  readonly clock: Clock;
  readonly random: RandomSource;
  /** Undefined where no boot started this agent. */
  readonly boot: IpcSupervisorLink | undefined;
  readonly supervisors: Supervisors;
  readonly store: Store;
  readonly credentials: CredentialStore;
  /** Nobody is let in before it is started. */
  readonly transport: Libp2pTransport;
  readonly runtimes: readonly Runtime[];
  close(): Promise<void>;
}

/** What this peer's last life left in its data directory. Apart, since it may be much and is not needed for long. */
export interface PersistedState {
  readonly contents: StoreContents;
  readonly epoch: EpochFile | undefined;
}

async function archiveFormerCluster(dataDir: string, log: Log): Promise<void> {
  const archive = await finishClusterChange(dataDir);
  if (archive !== undefined) log.info({ archive }, "the former cluster's files were set aside");
}

async function openStore(
  dataDir: string,
  log: Log,
): Promise<{ epoch: EpochFile | undefined; store: Store; loaded: StoreContents }> {
  const epoch = await prepareEpoch(dataDir, log);
  const store = await openLevelStore({ dataDir, log });
  return { epoch, store, loaded: await store.load() };
}

/** All that the peer runs on. On its first start this machine founds a cluster, or joins one, on the way. */
export async function openAdapters(deps: {
  readonly settings: PeerSettings;
  readonly dataDir: string;
  readonly name: string;
  readonly log: Log;
  readonly onUnsaved: (error: unknown) => void;
}): Promise<{ readonly adapters: AgentAdapters; readonly persisted: PersistedState }> {
  const { settings, dataDir, name, log } = deps;
  const clock = createSystemClock();
  const random = createSystemRandom();
  await prepareDataDir(dataDir);
  await checkDataDir(dataDir);
  await archiveFormerCluster(dataDir, log);
  const privateKey = await loadIdentity(dataDir);
  const boot = await IpcSupervisorLink.attach({ stopAllowanceMs: settings.lease.stopAllowanceMs });
  let opened = await openStore(dataDir, log);
  refuseTrialInOlderCluster(dataDir, opened.loaded.state);
  const { credentials, listen, changed } = await enterCluster({
    dataDir,
    settings,
    name,
    privateKey,
    stored: opened.loaded,
    log,
  });
  if (changed) {
    await opened.store.close();
    await archiveFormerCluster(dataDir, log);
    opened = await openStore(dataDir, log);
  }
  const { epoch, store, loaded } = opened;
  const { clusterId } = credentials;
  const [current, ...previous] = credentials.secrets;
  const secrets = { current: current as Uint8Array, previous: previous.slice(0, 3) };
  const transport = createLibp2pTransport(
    { privateKey, clusterId, secrets, listen, mdns: settings.mdns },
    { log, wallNow: () => clock.wall() },
  );
  const { self } = transport;
  const founded = await withFounderVote({ self, store, contents: loaded, credentials });
  const contents = await beginEpoch(self, dataDir, epoch, store, founded);
  const supervisors = createSupervisors(boot, self, credentials);
  const fresh = loaded.consensus.snapshot.index === 0 && loaded.consensus.entries.length === 0;
  const runtimes = await openRuntimes({ settings, dataDir, clusterId, nodeId: self, fresh, arbiter: boot, log });
  const keeper = createCredentialStore(
    { dataDir, transport, onFailure: deps.onUnsaved, onSecrets: supervisors.useSecrets },
    credentials,
  );
  const close = async (): Promise<void> => {
    await transport.stop();
    supervisors.prober.close();
    for (const runtime of runtimes) await runtime.close();
    await keeper.close();
    await store.close();
    clock.close();
  };
  const adapters = { clock, random, boot, supervisors, store, credentials: keeper, transport, runtimes, close };
  return { adapters, persisted: { contents, epoch } };
}
