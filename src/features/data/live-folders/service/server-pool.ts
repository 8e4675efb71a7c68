import { type ChildProcess, fork } from 'node:child_process';

// File servers that have finished with one folder wait for the next, since a backup tool goes through all folders in turn.

const PROGRAM = new URL(
  import.meta.url.endsWith('.ts') ? '../fuse/server-main.ts' : './folder-server.js',
  import.meta.url,
);
const SPARE_MS = 10_000;
const MAX_SPARE = 4;
const spare = new Map<ChildProcess, NodeJS.Timeout>();

/** A server exits with its agent. */
export function takeServer(): ChildProcess {
  for (const [server, timer] of spare) {
    spare.delete(server);
    clearTimeout(timer);
    if (server.connected) return server;
  }
  const server = fork(PROGRAM, { cwd: '/', execArgv: ['--max-semi-space-size=2'], stdio: 'ignore' });
  // A server that cannot be started or reached shows as disconnected.
  server.on('error', () => server.emit('disconnect')).unref();
  server.channel?.unref();
  return server;
}

export function returnServer(server: ChildProcess): void {
  const end = (): void => {
    spare.delete(server);
    server.kill('SIGKILL');
  };
  if (spare.size < MAX_SPARE) spare.set(server, setTimeout(end, SPARE_MS).unref());
  else end();
}
