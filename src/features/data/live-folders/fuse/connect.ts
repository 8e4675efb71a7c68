import { connect, type Socket } from 'node:net';
import { addAbortSignal } from 'node:stream';
import { dialPsk } from '#services/fast/psk.ts';
import type { MountAnswer, MountQuestion } from './control.ts';
import { MAX_DATA_BYTES, messageReader, sendJson } from './protocol.ts';

// The mount's side of a connection. It asks the agent, which finds the files and starts a server, and then talks to that server itself.

/** Shared by all connections, since each read is consumed at once. */
const readBuffer = Buffer.allocUnsafeSlow(MAX_DATA_BYTES);

export interface ConnectionEvents {
  /** The agent has to wait for the task. */
  onWaiting(): void;
  onConnected(socket: Socket, rootIdentity: string): void;
  /** The reply is valid only during the call. */
  onReply(reply: Buffer): void;
  /** Another attempt is of no use if the agent is down or has given up. */
  onEnded(mayRetry: boolean): void;
}

/** Resolves once the deletion may go ahead. */
export function announceDeletion(agentPath: string, question: Required<MountQuestion>): Promise<void> {
  const socket = connect(agentPath).on('error', () => {});
  sendJson(socket.resume(), question);
  return new Promise((resolve) => socket.once('close', () => resolve()));
}

/** Once `signal` aborts, the connection is closed and no further event is reported. */
export function connectToServer(
  agentPath: string,
  directory: string,
  signal: AbortSignal,
  events: ConnectionEvents,
): void {
  let state: 'asking' | 'offered' | 'connected' = 'asking';
  let server: Socket;
  const split = messageReader((message) => {
    if (signal.aborted) return;
    if (state === 'connected') events.onReply(message);
    else if (state === 'asking') onAnswer(JSON.parse(message.toString()));
    else {
      state = 'connected';
      events.onConnected(server, message.toString('latin1'));
    }
  });
  const onData = (bytes: Uint8Array): void => {
    try {
      split(bytes);
    } catch {
      end();
    }
  };
  const end = (): void => {
    if (!signal.aborted) events.onEnded(state !== 'asking');
  };
  const callback = (length: number): boolean => {
    onData(readBuffer.subarray(0, length));
    return true;
  };
  // The agent reports why a connection has failed, and closes this socket when the task's machine is gone.
  const agent = connect({ path: agentPath, signal, onread: { buffer: readBuffer, callback } });
  server = agent.on('error', () => {}).once('close', end);
  sendJson(agent, { directory } satisfies MountQuestion);

  function onAnswer(answer: MountAnswer): void {
    if (answer.type === 'waiting') return events.onWaiting();
    state = 'offered';
    if (answer.type === 'local') return;
    const credentials = { identity: answer.identity, key: Buffer.from(answer.key, 'hex') };
    dialPsk(answer.address ?? agent, credentials, signal, onData).then((socket) => {
      server = addAbortSignal(signal, socket).once('close', end);
    }, end);
  }
}
