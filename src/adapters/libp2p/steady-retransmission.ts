import { createRequire } from 'node:module';
import type { Connection } from '@libp2p/interface';
import { requireInternals } from './internals.ts';

const IPPROTO_TCP = 6;
const TCP_THIN_LINEAR_TIMEOUTS = 16;
/** Since Linux 6.15; earlier kernels refuse it. */
const TCP_RTO_MAX_MS = 44;
const LEAST_RTO_MAX_MS = 1000;

let setsockopt: ((fd: number, level: number, name: number, value: [number], bytes: number) => number) | undefined;

/**
 * TCP doubles its timeout with each lost retransmission, so on a lossy network a connection stalls for seconds now and then, which
 * is longer than a lease. This keeps the timeout constant while few packets are in flight. Returns whether the kernel has agreed.
 */
export function retransmitSteadily(connection: Connection): boolean {
  if (process.platform !== 'linux' || connection.status !== 'open') return false;
  try {
    setsockopt ??= (createRequire(import.meta.url)('koffi') as typeof import('koffi'))
      .load(null)
      .func('int setsockopt(int, int, int, const int *, unsigned int)');
    const { fd } = requireInternals<{ maConn: { socket: { _handle: { fd: number } } } }>('libp2p', connection, {
      'maConn.socket._handle.fd': 'number',
    }).maConn.socket._handle;
    setsockopt(fd, IPPROTO_TCP, TCP_RTO_MAX_MS, [LEAST_RTO_MAX_MS], 4);
    return setsockopt(fd, IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS, [1], 4) === 0;
  } catch {
    // Without koffi the connection works as before.
    return false;
  }
}
