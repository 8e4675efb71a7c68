import type { ClusterState } from '#core/state/types.ts';

/** Earlier releases left no other record of `network configure --transport` than this event. */
export const wasTransportConfigured = ({ events }: ClusterState): boolean =>
  events.some(({ type, message }) => type === 'network.configured' && /\btransport\b/.test(message));
