import type { PeerNotice } from '../core/peer/types.ts';
import { formatReplicaId } from '../core/reconcile/replica-id.ts';
import type { DesiredReplica } from '../core/reconcile/types.ts';
import type { Clock } from '../ports/clock.ts';
import type { Log } from '../ports/log.ts';
import { expectReplicas } from '../services/expected-replicas.ts';
import type { FeatureService } from '../services/feature-service.ts';
import type { AgentPeer } from './peer.ts';

interface Deps {
  readonly peer: AgentPeer;
  readonly features: readonly FeatureService[];
  readonly clock: Clock;
  readonly log: Log;
}

/** Has the features prepare the replicas that this machine will probably be assigned. Returns a listener for notices. */
export function prepareSuccessors({ peer, features, clock, log }: Deps): (notice: PeerNotice) => void {
  const { driver, runtimeDriver } = peer;

  async function createAhead(expected: DesiredReplica, signal: AbortSignal): Promise<void> {
    const runtime = runtimeDriver.runtime(expected.spec.runtime);
    if (runtime?.createAhead === undefined) return;
    let replica: DesiredReplica | undefined = expected;
    for (const feature of features)
      if (replica && feature.preStartAhead) replica = await feature.preStartAhead(replica, signal);
    if (replica) await runtime.createAhead(replica, signal);
  }

  return expectReplicas({
    self: driver.peer.self,
    clock,
    view: () => driver.clusterView(),
    statusOf: (node) => driver.peer.members().get(node)?.status,
    onExpected: (replica, signal) => {
      const copyId = formatReplicaId(replica);
      const onError = (error: unknown): void => log.debug({ copyId, error: String(error) }, 'replica not prepared');
      log.debug({ copyId }, 'preparing a replica that is expected here');
      for (const feature of features) feature.onExpected?.(replica, signal).catch(onError);
      createAhead(replica, signal).catch(onError);
    },
  });
}
