import { once } from 'node:events';
import { rmSync, statSync } from 'node:fs';
import { createServer, type Socket } from 'node:net';
import { createInterface } from 'node:readline';

export interface AgentConnection<Status> {
  /** Dropped while no agent is connected. */
  send(status: Status): void;
  isConnected(): boolean;
  /** The socket was removed with the data directory, or a newer helper has taken it over. */
  isReplaced(): boolean;
}

/** A helper's end of a HelperLink. The newest connection is the agent. Makes this process's files private. */
export async function serveAgent<Request, Status>(
  socketPath: string,
  onRequest: (request: Request) => void,
  onDisconnect: () => void = () => {},
): Promise<AgentConnection<Status>> {
  let agent: Socket | undefined;
  const onLine = (line: string): void => {
    let request: Request;
    try {
      request = JSON.parse(line) as Request;
    } catch {
      return; // The agent died in the middle of a line.
    }
    onRequest(request);
  };
  process.umask(0o077);
  rmSync(socketPath, { force: true });
  const server = createServer((socket) => {
    agent?.destroy();
    agent = socket.on('error', () => {}).on('close', onDisconnect);
    createInterface({ input: socket })
      .on('line', onLine)
      .on('error', () => {});
  });
  await once(server.listen(socketPath), 'listening');
  const inode = (): number | undefined => statSync(socketPath, { throwIfNoEntry: false })?.ino;
  const own = inode();
  return {
    send: (status) => void agent?.write(`${JSON.stringify(status)}\n`),
    isConnected: () => agent?.destroyed === false,
    isReplaced: () => inode() !== own,
  };
}
