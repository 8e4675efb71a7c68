import type { Change } from '../../../core/state/types.ts';
import { namesOf } from '../model.ts';
import { type Certificate, certificateFor, certificates, issuerKeys, orders } from './certificates.ts';

/** The `renewAt` of a certificate whose key is from before a rotation. */
const AT_ONCE = 0;

export const rotationWarning = (certificate: Certificate | undefined): string | undefined =>
  certificate?.renewAt === AT_ONCE ? 'it still has its certificate and key from before the rotation' : undefined;

/**
 * For a rotation of the cluster's keys. The certificates in use are served until their successors are there. The ACME account goes too,
 * since the proxies answer every challenge of whoever has its key.
 */
export function replaceCertificates(change: Change): void {
  const { state, at } = change;
  for (const table of [issuerKeys, orders])
    for (const id of [...table.all(state).keys()].sort()) table.delete(change, id);
  const served = new Set(namesOf(state).map((name) => certificateFor(state, name, at)));
  for (const [name, certificate] of [...certificates.all(state)])
    if (served.has(certificate)) certificates.put(change, name, { ...certificate, renewAt: AT_ONCE });
    else certificates.delete(change, name);
}
