import { dirname, join } from 'node:path';
import { AgentConnection, type Envelope } from '#services/helper-process.ts';
import { FILES, type MountConfig, type MountStatus } from '../model.ts';
import { type Agent, Device } from './device.ts';

// The mount process's program: `folder-mounts.js SOCKET RELEASE`. See ../README.md.

const CHECK_MS = 1000;
const SPARED = { connections: 2, idleMs: 100 };
const ownAgent: Agent = { path: join(dirname(process.argv[2] ?? ''), FILES.data), pid: undefined };
const devices = new Map<string, Device>();

async function apply({ id, version, folders, agentPid }: MountConfig & Envelope): Promise<void> {
  // After an upgrade this process exits. The agent starts the program of its own release, which mounts the folders again.
  if (version !== process.argv[3]) process.exit(0);
  ownAgent.pid = agentPid;
  const errors: Record<string, string> = {};
  const wanted = new Map(folders.map((folder) => [folder.directory, folder]));
  for (const [directory, device] of devices) {
    const folder = wanted.get(directory);
    // The mount of a bind has other flags.
    if (!device.isClosed && folder && (folder.volume === undefined) === (device.folder.volume === undefined)) continue;
    device.close();
    devices.delete(directory);
  }
  for (const folder of folders.filter(({ directory }) => !devices.has(directory)))
    try {
      devices.set(folder.directory, new Device(folder, ownAgent, restOthers));
    } catch (error) {
      errors[folder.directory] = (error as Error).message;
    }
  agent.send({ id, errors });
}

/** Keeps few connections open while a program goes through many folders, so that the next folder gets a file server of the last. */
function restOthers(): void {
  const idle = [...devices.values()].filter((device) => device.idleMs() > 0).sort((a, b) => a.idleMs() - b.idleMs());
  for (const device of idle.slice(SPARED.connections)) if (device.idleMs() > SPARED.idleMs) device.rest();
}

process.chdir('/');
const agent = new AgentConnection<MountConfig & Envelope, MountStatus>({ apply });
await agent.listen();
setInterval(() => {
  if (agent.isReplaced() || (!agent.isConnected() && devices.size === 0)) process.exit(0);
}, CHECK_MS).unref();
