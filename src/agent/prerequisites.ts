import { isIPv4, isIPv6 } from 'node:net';
import { sendToSupervisor } from '#adapters/boot-probe/ipc-boot-link.ts';
import { prepareDataDir } from '#adapters/data-dir/data-dir.ts';
import { listenError } from '#adapters/host/listen-error.ts';
import { retryWhileTemporary } from '#adapters/host/start-wait.ts';
import type { LoadedSettings } from './settings.ts';

/** For the service manager's status. It also shows the supervisor that the agent does not hang. */
export function reportWait(condition: string): void {
  sendToSupervisor({ type: 'waiting', condition });
}

/** Returns the error if this machine lacks the address. The transport reports any other one. */
async function missingAddress(host: string): Promise<Error | undefined> {
  const error = await listenError(host, 0);
  return error?.code === 'EADDRNOTAVAIL' ? error : undefined;
}

/** Throws if the transport would fail for lack of an address. Like libp2p, it does without IPv6 if only IPv4 works. */
export async function checkListenAddresses(listen: readonly string[]): Promise<void> {
  const hosts = listen.map((address) => address.split('/')[2] ?? '');
  const v4 = await Promise.all(hosts.filter(isIPv4).map(missingAddress));
  const v6 = await Promise.all(hosts.filter(isIPv6).map(missingAddress));
  const error = [...v4, ...(v4.length > 0 && v6.every(Boolean) ? [] : v6)].find(Boolean);
  if (error) throw error;
}

/** Waits for a disk that takes writes and for the listen addresses. Other listeners are retried while the peer runs. */
export async function waitForPrerequisites({ settings, dataDir }: LoadedSettings): Promise<void> {
  const check = async (): Promise<void> => {
    await prepareDataDir(dataDir);
    await checkListenAddresses(settings.listen);
  };
  await retryWhileTemporary(check, dataDir, (condition) => {
    // Nobody would stop this agent, and the next supervisor starts its own.
    if (process.connected === false) process.exit(1);
    reportWait(condition);
  });
}
