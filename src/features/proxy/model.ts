import type { Endpoint } from '../dns/model.ts';

export interface ProxyRoute {
  readonly task: string;
  readonly listen: Endpoint;
  /** Healthy replicas: these get new connections. */
  readonly backends: readonly Endpoint[];
  /** Unhealthy or stopping replicas: these keep their connections. Connections to any other are reset. */
  readonly draining: readonly Endpoint[];
}
