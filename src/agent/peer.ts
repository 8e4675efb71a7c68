import type { PeerNotice } from '#core/peer/types.ts';
import { parseReplicaId } from '#core/reconcile/replica-id.ts';
import { keepsContainer } from '#core/state/restarts.ts';
import { runHealthCheck } from '#driver/health-check.ts';
import { coalesce } from '#driver/coalesce.ts';
import { createPeerDriver, type PeerDriver } from '#driver/peer-driver.ts';
import type { ReconcileEvent } from '#core/reconcile/types.ts';
import { createRuntimeDriver, type RuntimeDriver } from '#driver/runtime-driver.ts';
import type { Log } from '#ports/log.ts';
import type { NoticeBus } from '#services/api/context.ts';
import type { AgentAdapters, PersistedState } from './adapters.ts';
import type { ExitHandlers } from './exit-handlers.ts';
import { recordEpoch, recordFounding } from './first-records.ts';
import { logNotice } from './notice-log.ts';
import { restoredPeer } from './restore.ts';
import type { LoadedSettings } from './settings.ts';
import { GpuReader } from '#adapters/host/devices.ts';
import { createLoadGauge } from '#adapters/host/load-gauge.ts';
import type { BeforeEndHook, BeforeStopHook, DataHooks, PreStartHook } from '#ports/replica-hooks.ts';
import { confirmDeadlines } from './supervisors.ts';

export interface AgentPeer {
  readonly driver: PeerDriver;
  /** Those that run on this machine. */
  readonly runtimeDriver: RuntimeDriver;
}

interface AgentPeerDeps {
  readonly loaded: LoadedSettings;
  readonly name: string;
  readonly adapters: AgentAdapters;
  readonly persisted: PersistedState;
  readonly exits: ExitHandlers;
  readonly notices: NoticeBus;
  readonly log: Log;
  /** Undefined until they are opened: they need the peer. */
  readonly data: () => DataHooks | undefined;
  readonly preStart: PreStartHook;
  readonly beforeStop: BeforeStopHook;
  readonly beforeEnd: () => Promise<readonly BeforeEndHook[]>;
  readonly onReplicaEvent: (event: ReconcileEvent) => void;
  /** Brings what features derive from lease deadlines up to date. */
  readonly applyDeadlines: () => Promise<unknown>;
  /** A runtime began or ceased to answer. */
  readonly onAvailable: () => void;
}

/** The peer, restored from its store, and the driver that runs its replicas. */
export function createAgentPeer(deps: AgentPeerDeps): AgentPeer {
  const { adapters, exits, notices, log, data, preStart, beforeStop, beforeEnd, onAvailable } = deps;
  const { clock, random, store, credentials, transport, runtimes } = adapters;
  const { link, prober } = adapters.supervisors;
  const { settings, enforcesLeases } = deps.loaded;
  const keepStopped = (): void => {
    for (const runtime of runtimes)
      void runtime.keepStopped?.(
        (replica) => !exits.isLeaving() && keepsContainer(driver.peer.state(), transport.self, replica),
      );
  };
  const onNotice = (notice: PeerNotice): void => {
    logNotice(log, notice);
    if (notice.type === 'upgrade-required') void exits.rejected({ code: 'wrong_version', message: notice.message });
    if (notice.type === 'removed') void exits.removed(notice.message);
    if (notice.type === 'role' && notice.role === 'leader') onLeading(deps, driver);
    if (notice.type === 'records-changed') keepStopped();
    notices.post(notice);
  };
  let runtimeDriver!: RuntimeDriver;
  const driver = createPeerDriver(
    restoredPeer({
      self: transport.self,
      settings,
      enforcesLeases,
      ...deps.persisted,
      credentials: credentials.current(),
      registered: link.registered(),
      seed: random.seed(),
      wall: clock.wall(),
    }),
    {
      clock,
      transport,
      store,
      boot: link,
      prober,
      log,
      runtimes: (post) => {
        runtimeDriver = createRuntimeDriver({
          runtimes,
          boot: link,
          post: (event) => {
            deps.onReplicaEvent(event);
            post(event);
          },
          checkHealth: runHealthCheck,
          gauge: createLoadGauge(),
          gpuIds: async () => (await new GpuReader('/').read()).map(({ id }) => id),
          log,
          onAvailable,
          data,
          preStart,
          beforeStop,
          beforeEnd,
        });
        return runtimeDriver;
      },
      onNotice,
      confirmDeadlines: coalesce(async () => void (await Promise.all([confirmDeadlines(link), deps.applyDeadlines()]))),
      onRejoin: (epochId) => void exits.rejoin(epochId).catch((error: unknown) => exits.fatal(error, 'the epoch file')),
      onFatal: (error) => exits.fatal(error, 'the store failed; this peer stops so that it acknowledges nothing more'),
      onCredentialsChanged: () => credentials.refresh(driver.peer.state()),
    },
  );
  keepStopped();
  listenToBoot(deps, driver);
  return { driver, runtimeDriver };
}

function listenToBoot({ adapters, exits }: AgentPeerDeps, driver: PeerDriver): void {
  adapters.supervisors.link.onKilled((replicaId) => {
    const replica = parseReplicaId(replicaId);
    if (replica)
      driver.post({
        type: 'proven-dead',
        keys: [{ taskId: replica.taskId, slot: replica.slot, generation: replica.generation }],
      });
  });
  adapters.boot?.onLost(exits.bootLost);
}

/** What a new master does at once: there may be nobody before it. */
function onLeading({ adapters, loaded, name, exits, log }: AgentPeerDeps, driver: PeerDriver): void {
  if (adapters.credentials.current().founding)
    void recordFounding(driver, adapters, loaded.settings, name).catch((error: unknown) =>
      exits.fatal(error, 'the cluster could not be founded'),
    );
  void recordEpoch(driver, adapters, loaded.dataDir).catch((error: unknown) =>
    log.warn({ error: String(error) }, 'the new epoch is not committed yet'),
  );
}
