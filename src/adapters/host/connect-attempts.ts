import { getDefaultAutoSelectFamilyAttemptTimeout, setDefaultAutoSelectFamilyAttemptTimeout } from 'node:net';

/** This covers a round trip by satellite. It is also the delay that each silent address adds to a connection. */
const ATTEMPT_MS = 1500;

/**
 * Node abandons each address of a host but the last after 250 ms. On a slow link without IPv6, a dual-stack host is then never
 * reached. Programs that connect to hosts by name call this first; the client library leaves the choice to its application.
 */
export function allowSlowConnections(): void {
  setDefaultAutoSelectFamilyAttemptTimeout(Math.max(ATTEMPT_MS, getDefaultAutoSelectFamilyAttemptTimeout()));
}
