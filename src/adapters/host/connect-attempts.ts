import {
  getDefaultAutoSelectFamilyAttemptTimeout,
  isIP,
  type LookupFunction,
  setDefaultAutoSelectFamilyAttemptTimeout,
} from 'node:net';

/** This covers a round trip by satellite. It is also the delay that each silent address adds to a connection. */
const ATTEMPT_MS = 1500;

/**
 * Node abandons each address of a host but the last after 500 ms. On a slow link without IPv6, a dual-stack host is then never
 * reached. Programs that connect to hosts by name call this first; the client library leaves the choice to its application.
 */
export function allowSlowConnections(): void {
  setDefaultAutoSelectFamilyAttemptTimeout(Math.max(ATTEMPT_MS, getDefaultAutoSelectFamilyAttemptTimeout()));
}

/** The `lookup` option of a connection that takes its addresses from `resolve`. TLS still checks the host's name. */
export const lookupBy =
  (resolve: (host: string) => Promise<readonly string[]>): LookupFunction =>
  (host, { all }, done) =>
    void resolve(host).then(
      (addresses) => {
        const [first = ''] = addresses;
        done(null, all ? addresses.map((address) => ({ address, family: isIP(address) })) : first, isIP(first));
      },
      (error) => done(error, ''),
    );
