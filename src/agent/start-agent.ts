import { knownAddresses } from '#adapters/host/known-addresses.ts';
import { hostname } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { openAdapters } from './adapters.ts';
import { watchAllowList } from './allow-list.ts';
import { openApi } from './api.ts';
import { depart } from './departure.ts';
import { ANSWER_FIRST_MS, createExitHandlers } from './exit-handlers.ts';
import { publishHostFacts } from './host-facts.ts';
import type { HostWatch } from './host-watch.ts';
import { createAgentLog } from './log.ts';
import { startPeerServices } from './peer-services.ts';
import { createAgentPeer } from './peer.ts';
import { loadSettings, NO_ENFORCEMENT } from './settings.ts';
import { serviceConfigFile } from '#client/local-peer.ts';
import { createConfigFile } from '#features/cluster/local-install/service.ts';
import type { Departure } from '#features/context.ts';
import { EXIT_AGAIN } from '#model/boot-protocol.ts';
import type { Maintenance } from '#model/records.ts';
import { createNoticeBus } from '#services/api/context.ts';
import { FastConnections } from '#services/fast/fast-connections.ts';
import { fastListen } from '#services/fast/fast-port.ts';
import { createFeatureServices, type FeatureServices } from '#features/services.ts';
import { logLimitations } from './limitations.ts';
import { createKeyDeletion, withRole } from './witness.ts';

// Composition root of the agent: builds the parts, starts them, stops them. No rule of the system is decided here.

export interface Agent {
  /** Resolves with the process's exit code when the agent has stopped, by order or by fault. */
  readonly finished: Promise<number>;
  /** Prepares the cluster and the tasks for `stop`. */
  depart(kind: Maintenance): Promise<void>;
  stop(): Promise<void>;
}

/** Starts an agent. Throws TaskOrgError with a hint when the settings, the data directory or the cluster refuse. */
export async function startAgent(
  argv: readonly string[],
  env: Readonly<Record<string, string | undefined>>,
): Promise<Agent> {
  const loaded = await withRole(loadSettings(argv, env));
  const { settings, dataDir } = loaded;
  const name = settings.name === '' ? hostname().split('.')[0] || 'node' : settings.name;
  const log = createAgentLog(settings.logLevel, { node: name });
  for (const warning of loaded.warnings) log.warn({ warning }, 'a setting is probably mistyped');
  if (!loaded.enforcesLeases)
    log.error({ variable: NO_ENFORCEMENT }, 'UNSAFE: leases are not enforced here; exclusive tasks may run twice');

  const onUnsaved = (error: unknown): void => exits.fatal(error, 'credentials not saved');
  const { adapters, persisted } = await openAdapters({ settings, dataDir, name, log, onUnsaved });
  const { credentials, runtimes, transport } = adapters;
  knownAddresses.keepIn(dataDir);

  // Opened after the peer, which does without them until then.
  let features: FeatureServices | undefined;
  const created = Promise.withResolvers<FeatureServices>();
  let host: HostWatch | undefined;
  const onHostChanged = (): void => host?.changed();
  const drills = () => features?.backup.drills;
  const exits = createExitHandlers({
    dataDir,
    driver: () => peer.driver,
    runtimes,
    drills,
    features: () => features?.all ?? [],
    log,
  });
  const notices = createNoticeBus();
  const peer = createAgentPeer({
    loaded,
    name,
    adapters,
    persisted,
    exits,
    notices,
    log,
    data: () => features?.dataHooks,
    preStart: async (desired, start) => {
      let replica = desired;
      for (const { preStart } of (await created.promise).all) if (preStart) replica = await preStart(replica, start);
      return replica;
    },
    beforeStop: async (...replica) => {
      const failures = (await created.promise).all.map(async ({ beforeStop }) => beforeStop?.(...replica));
      return (await Promise.all(failures)).find(Boolean);
    },
    beforeEnd: async () => (await created.promise).all.flatMap(({ beforeEnd }) => beforeEnd ?? []),
    onReplicaEvent: (event) => {
      const tell = ({ all }: FeatureServices): void => {
        for (const feature of all) feature.onReplicaEvent?.(event);
      };
      if (features) tell(features);
      else void created.promise.then(tell);
    },
    applyDeadlines: async () => Promise.all((await created.promise).all.map((feature) => feature.applyDeadlines?.())),
    onAvailable: onHostChanged,
  });
  await peer.driver.ready;
  peer.driver.post({ type: 'agent-starting', isStarting: true });
  credentials.refresh(peer.driver.peer.state());
  const { clusterId } = credentials.current();
  if (loaded.configFile === serviceConfigFile()) createConfigFile(loaded.configFile);
  const allowList = watchAllowList(loaded, () => loadSettings(argv, env), peer.driver.peer, log);
  let departed: Promise<void> | undefined;
  const departure: Departure = {
    stopTasks: (limitMs, isAlone) => {
      // Half of the time is left for stopping and the last backups.
      const copied = sleep(limitMs / 2);
      const move = (signal: AbortSignal) => Promise.race([features?.backup.moveForShutdown(signal, isAlone), copied]);
      departed = Promise.race([departed ?? depart(peer.driver, 'shutdown', log, move), sleep(limitMs)]);
      return departed;
    },
    withdraw: () => void setTimeout(exits.finish, ANSWER_FIRST_MS, EXIT_AGAIN),
  };
  features = await createFeatureServices({
    allowList,
    name,
    membership: exits,
    departure,
    settings,
    dataDir,
    clusterId,
    dataKeys: credentials.dataKeys,
    driver: peer.driver,
    transport,
    fast: new FastConnections({
      transport,
      listen: fastListen(settings.listen),
      clock: adapters.clock,
      log,
    }),
    supervisor: adapters.supervisors.link,
    runtime: peer.runtimeDriver.runtime,
    notices,
    clock: adapters.clock,
    random: adapters.random,
    log,
    onHostChanged,
  });
  const keyDeletion = createKeyDeletion({
    isAskedFor: settings.witness,
    driver: peer.driver,
    adapters,
    onHostChanged,
    log,
  });
  features = { ...features, all: [...features.all, keyDeletion] };
  created.resolve(features);
  const others = await startPeerServices({
    announce: settings.announce,
    adapters,
    peer,
    features: features.all,
    exits,
    notices,
    log,
  });
  host = await publishHostFacts({
    hostAccess: features.hostAccess.facts,
    settings,
    dataDir,
    name,
    adapters,
    peer,
    features: features.all,
    notices,
    log,
  });
  const api = await openApi({ loaded: allowList.loaded, adapters, peer, features, others, exits, notices, log });
  const about = { id: transport.self, clusterId, addresses: transport.addresses() };
  log.info({ ...about, api: api.socketPath, runtimes: runtimes.map((r) => r.kind) }, 'peer is up');
  peer.driver.post({ type: 'agent-starting', isStarting: false });
  void logLimitations(runtimes, log);

  let stopping: Promise<void> | undefined;
  const stop = (): Promise<void> => {
    stopping ??= (async () => {
      host?.stop();
      allowList.stop();
      peer.driver.post({ type: 'leave' });
      await api.close();
      for (const feature of features.all.toReversed()) await feature.stop?.();
      await peer.driver.stop();
      await adapters.close();
      exits.finish(0);
    })();
    return stopping;
  };
  return {
    finished: exits.finished,
    depart: (kind) => departed ?? depart(peer.driver, kind, log, features.backup.moveForShutdown),
    stop,
  };
}
