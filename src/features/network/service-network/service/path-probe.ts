import { createSocket } from 'node:dgram';
import { connect } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ProbeResult } from '../core/paths.ts';
import { FORWARD_PROBE_PAYLOAD } from '../core/forwarding.ts';

// Nothing listens on the probed port. The target's kernel refuses each packet, and that refusal is the answer.

const RETRY_AFTER_MS = 500;
const TIMEOUT_MS = 1000;
/** IPv4 and UDP. */
const HEADER_BYTES = 28;

type Outcome = 'answered' | 'lost' | 'unknown';

/** Any other error is this machine's own, such as a lack of sockets or a firewall for its programs that spares containers. */
const OUTCOMES: Readonly<Record<string, Outcome>> = { ECONNREFUSED: 'answered', EHOSTUNREACH: 'lost' };

/** `open` sends the packet and returns a function that closes its socket. Without an error, the packet was accepted. */
async function exchange(timeoutMs: number, open: (done: (error?: Error) => void) => () => void): Promise<Outcome> {
  const { promise, resolve } = Promise.withResolvers<Outcome>();
  const close = open((error?: NodeJS.ErrnoException) =>
    resolve(error === undefined ? 'answered' : (OUTCOMES[error.code ?? ''] ?? 'unknown')),
  );
  // After a stall, timers run before sockets are read.
  const timer = setTimeout(() => setImmediate(resolve, 'lost'), timeoutMs);
  const outcome = await promise;
  clearTimeout(timer);
  close();
  return outcome;
}

const overUdp = (host: string, port: number, bytes: number, timeoutMs: number): Promise<Outcome> =>
  exchange(timeoutMs, (done) => {
    const socket = createSocket('udp4').on('error', done);
    socket.on('message', () => done());
    socket.on('connect', () => socket.send(Buffer.alloc(bytes), (error) => error && done(error)));
    socket.connect(port, host);
    return () => socket.close();
  });

export const overTcp = (host: string, port: number): Promise<Outcome> =>
  exchange(TIMEOUT_MS, (done) => {
    const socket = connect({ host, port }, () => done()).on('error', done);
    return () => socket.destroy();
  });

/** Its receiver counts it, and does not answer. */
export function sendForwardProbe(host: string, port: number): void {
  const socket = createSocket('udp4');
  socket.once('error', () => socket.close());
  socket.send(FORWARD_PROBE_PAYLOAD, port, host, () => socket.removeAllListeners('error').close());
}

/** A working path costs one packet each way. */
export async function probePath(host: string, port: number, mtu: number): Promise<ProbeResult> {
  const fullSize = overUdp(host, port, mtu - HEADER_BYTES, RETRY_AFTER_MS + TIMEOUT_MS);
  const early = await Promise.race([fullSize, sleep(RETRY_AFTER_MS, undefined, { ref: false })]);
  if (early !== undefined) return early;
  // UDP is refused with ICMP, which may be filtered or rate-limited. A TCP reset is not.
  const [large, small, tcp] = await Promise.all([fullSize, overUdp(host, port, 1, TIMEOUT_MS), overTcp(host, port)]);
  if (large === 'answered') return large;
  return small === 'answered' ? 'small-only' : tcp;
}
