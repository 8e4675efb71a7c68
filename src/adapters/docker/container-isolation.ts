import { readlinkSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import type { KillTarget } from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { IsolatedContainer } from '#ports/container-access.ts';
import { isFrozen } from '../process/fence-target.ts';
import { thaw } from '../process/freeze-target.ts';
import { isAlive } from '../process/kill-target.ts';
import { disconnectNetworkOf } from '../process/own-network.ts';
import { sendSignal } from '../process/send-signal.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';

// Lets a frozen container handle its stop signal where nobody can reach it. The replication README has the safety argument.

const POLL_MS = 50;

const networkOf = (pid: number | 'self'): string => readlinkSync(`/proc/${pid}/ns/net`);

/** Implements `ContainerAccess.isolate`. `pid` is that of the container's first process. */
export async function isolateContainer(
  api: EngineApi,
  { id, target, pid }: { readonly id: string; readonly target: KillTarget; readonly pid: number | undefined },
  signal: AbortSignal,
): Promise<IsolatedContainer> {
  if (pid === undefined || !isFrozen(target)) throw new TaskOrgError('refused', 'its container is not frozen');
  if (networkOf(pid) === networkOf('self')) throw new TaskOrgError('refused', "it uses the machine's network");
  await disconnectNetworkOf(pid, signal);
  const { ExecIDs } = await dockerClient(api, { signal }).getContainer(id).inspect();
  if (ExecIDs?.length) throw new TaskOrgError('refused', 'a command runs in its container');
  return {
    stop: async (stopSignal, graceMs) => {
      const deadline = performance.now() + graceMs;
      sendSignal(pid, stopSignal as NodeJS.Signals);
      while (isAlive(target) !== false) {
        if (performance.now() > deadline) return false;
        // The supervisor and its guard freeze it again until they have learned that it is no longer theirs.
        thaw(target);
        await delay(POLL_MS);
      }
      return true;
    },
  };
}
