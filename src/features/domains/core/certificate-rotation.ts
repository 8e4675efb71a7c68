import type { Change } from '../../../core/state/types.ts';
import { certificates, issuerKeys, orders } from './certificates.ts';

/**
 * For a rotation of the cluster's keys. The certificates are served until their successors are there. The ACME account goes too,
 * since the proxies answer every challenge of whoever has its key.
 */
export function replaceCertificates(change: Change): void {
  for (const table of [issuerKeys, orders])
    for (const id of [...table.all(change.state).keys()].sort()) table.delete(change, id);
  for (const [name, certificate] of [...certificates.all(change.state)])
    certificates.put(change, name, { ...certificate, renewAt: 0 });
}
