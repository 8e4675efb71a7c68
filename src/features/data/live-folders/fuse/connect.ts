import { connect, type Socket } from 'node:net';
import { dialPsk } from '#services/fast/psk.ts';
import type { MountAnswer, MountQuestion } from '../model.ts';
import { messagesOf, readJson, sendJson } from './protocol.ts';

// The mount's side of a connection. It asks the agent, which finds the files and starts a server, and then talks to that server itself.

export interface Connection {
  readonly socket: Socket;
  readonly rootIdentity: string;
  readonly replies: AsyncIterable<Buffer>;
}

function ask(agentPath: string, question: MountQuestion, signal?: AbortSignal): Socket {
  // The agent reports why a connection has failed.
  const socket = connect({ path: agentPath, ...(signal && { signal }) }).on('error', () => {});
  sendJson(socket, question);
  return socket;
}

/** Resolves once the deletion may go ahead. */
export async function announceDeletion(agentPath: string, question: Required<MountQuestion>): Promise<void> {
  const socket = ask(agentPath, question);
  await readJson(socket);
  socket.destroy();
}

/**
 * Calls `onWaiting` if the agent has to wait for the task. Returns `refused` if the agent is down or has given up, and `lost` if another
 * attempt may succeed. The connection lasts until `signal` aborts.
 */
export async function connectToServer(
  agentPath: string,
  directory: string,
  signal: AbortSignal,
  onWaiting: () => void,
): Promise<Connection | 'refused' | 'lost'> {
  const agent = ask(agentPath, { directory }, signal);
  let answer = await readJson<MountAnswer>(agent);
  for (; answer?.type === 'waiting'; answer = await readJson(agent)) onWaiting();
  if (answer === undefined) return 'refused';
  try {
    let socket = agent;
    if (answer.type === 'remote') {
      const credentials = { identity: answer.identity, key: Buffer.from(answer.key, 'hex') };
      socket = await dialPsk(answer.address ?? agent, credentials, signal);
      // The agent ends the connection when the task's machine is gone.
      agent.once('close', () => socket.destroy());
      if (answer.address !== undefined) agent.resume();
      if (agent.destroyed) socket.destroy();
    }
    const replies = messagesOf(socket);
    const { value: greeting } = await replies.next();
    return greeting === undefined ? 'lost' : { socket, replies, rootIdentity: greeting.toString('latin1') };
  } catch {
    return 'lost';
  }
}
