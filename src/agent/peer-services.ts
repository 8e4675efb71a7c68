import type { Log } from '#ports/log.ts';
import type { Transport } from '#ports/transport.ts';
import type { NoticeBus } from '#services/api/context.ts';
import { createPeerViews, type PeerViews } from '#services/remote/peer-views.ts';
import { createRemoteReplicas, type RemoteReplicas } from '#services/remote/remote-replicas.ts';
import { createWaitingTasks, type WaitingTasksAsker } from '#services/remote/waiting.ts';
import type { AgentAdapters } from './adapters.ts';
import { type Admission, createAdmission } from './admission.ts';
import type { ExitHandlers } from './exit-handlers.ts';
import type { AgentPeer } from './peer.ts';
import { createRpcRouter, streamsToAll } from './rpc-router.ts';
import type { RpcHandler } from '#services/feature-service.ts';

const START_TIMEOUT_MS = 30_000;

/** What this peer can ask of every machine, itself included. */
export interface PeerServices {
  readonly remote: RemoteReplicas;
  readonly views: PeerViews;
  readonly waiting: WaitingTasksAsker;
  readonly openStream: Transport['openStream'];
  /** Lets more of them in. */
  readonly makeToken: Admission['makeToken'];
}

interface PeerServicesDeps {
  readonly announce: readonly string[];
  readonly adapters: AgentAdapters;
  readonly peer: AgentPeer;
  readonly features: readonly RpcHandler[];
  readonly exits: ExitHandlers;
  readonly notices: NoticeBus;
  readonly log: Log;
}

/** From here on this peer is one of the cluster: it looks for the others, and answers them. */
export async function startPeerServices(deps: PeerServicesDeps): Promise<PeerServices> {
  const { exits, notices } = deps;
  const { clock, transport } = deps.adapters;
  const { driver, runtimeDriver } = deps.peer;
  const { peer } = driver;
  const remote = createRemoteReplicas({ peer, transport, runtimes: () => runtimeDriver });
  const views = createPeerViews({ peer, transport });
  const waiting = createWaitingTasks({ peer, transport });
  const serving = createRpcRouter({ driver, features: deps.features, remote, views, waiting });
  const { admit, makeToken } = createAdmission(driver, deps.adapters, deps.announce);
  await transport.start(
    {
      onConnected: (id) => {
        driver.post({ type: 'connected', peer: id });
        const path = transport.pathOf(id);
        driver.post({ type: 'path', peer: id, relay: path?.kind === 'relayed' ? path.relay : undefined });
      },
      onDisconnected: (id, isSuspended) => driver.post({ type: isSuspended ? 'suspended' : 'disconnected', peer: id }),
      onDialFailed: (id, refused) => driver.post({ type: 'dial-failed', peer: id, refused }),
      memberList: () => {
        const { cluster, applied, peers } = peer.state();
        const position = { epoch: cluster?.epochId ?? '', index: applied };
        return peers.has(peer.self) ? { position, has: (id) => peers.has(id) } : undefined;
      },
      onStruck: exits.struck,
      onRejected: (error) => void exits.rejected(error),
      onBanned: ({ peer: id, what, heldOffMs }) =>
        notices.post({ type: 'held-off', peer: id, what, forMs: heldOffMs, at: clock.wall() }),
      onMessage: driver.onMessage,
      onGossip: driver.onGossip,
      ...serving,
      onJoinRequest: admit,
    },
    AbortSignal.timeout(START_TIMEOUT_MS),
  );
  driver.post({ type: 'tick', lateMs: 0 });
  const openStream = streamsToAll(transport, serving.onStream);
  return { remote, views, waiting, openStream, makeToken };
}
