import type { ObservedReplica } from '#core/reconcile/types.ts';
import { wallMs } from '#model/ids.ts';
import { type ContainerSummary, isBranch, LABEL, type Owner, ownLabels } from './container-spec.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, EngineError } from './engine-api.ts';
import { isEngineSlow } from './engine-outage.ts';
import type { ContainerRuntimeState, Engine } from './engine-state.ts';

const INSPECTS_AT_ONCE = 16;
/**
 * The engine does not answer about a container that was frozen during an exec, such as a health check. The listing must not wait for
 * that: only after it can the container be thawed or killed.
 */
const RUNNING_INSPECT_MS = 5000;

/** All replica containers, running or not. `more`: further labels that they must have. */
export async function ownContainers(
  api: EngineApi,
  owner: Owner,
  signal: AbortSignal,
  more: Readonly<Record<string, string>> = {},
): Promise<readonly ContainerSummary[]> {
  const label = Object.entries({ ...ownLabels(owner), ...more }).map(([name, value]) => `${name}=${value}`);
  const query = { all: true, filters: JSON.stringify({ label }) };
  const all = (await dockerClient(api, { signal }).listContainers(query)) as readonly ContainerSummary[];
  return all.filter((summary) => !isBranch(summary) && !summary.Labels[LABEL.relay]);
}

/** An end of which an event has told already is not taken back by a listing that does not show it yet. */
export function asTold({ ended }: Pick<ContainerRuntimeState, 'ended'>, shown: ObservedReplica): ObservedReplica {
  const exitCode = ended.get(shown.handle);
  if (shown.running && exitCode !== undefined) return { ...shown, running: false, exitCode };
  ended.delete(shown.handle);
  return shown;
}

/** The listing does not tell when a container started: asked once for each that we did not start ourselves. */
export async function learnStarts(
  api: EngineApi,
  { cgroups }: Engine,
  { startedAt, stopSignals }: Pick<ContainerRuntimeState, 'startedAt' | 'stopSignals'>,
  summaries: readonly ContainerSummary[],
  signal: AbortSignal,
): Promise<void> {
  const unknown = summaries.filter((s) => s.State !== 'created' && !startedAt.has(s.Id));
  const next = async (): Promise<void> => {
    for (let s = unknown.pop(); s; s = unknown.pop()) {
      const isRunning = s.State === 'running' || s.State === 'paused';
      try {
        const options = { signal, ...(isRunning && { timeoutMs: RUNNING_INSPECT_MS }) };
        const { State, Config } = (await dockerClient(api, options).getContainer(s.Id).inspect()) as {
          Config?: { StopSignal?: string };
          State: { StartedAt: string; Pid: number };
        };
        const at = Date.parse(State.StartedAt);
        if (at > 0) startedAt.set(s.Id, wallMs(at));
        if (Config?.StopSignal) stopSignals.set(s.Id, Config.StopSignal);
        const parent = s.Labels[LABEL.cgroupParent];
        if (!cgroups.hasLearnt(parent) && State.Pid > 0) cgroups.learn(s.Id, State.Pid, parent);
      } catch (error) {
        const wasRemoved = error instanceof EngineError;
        if (!wasRemoved && !(isRunning && isEngineSlow(error) && !signal.aborted)) throw error;
      }
    }
  };
  await Promise.all(Array.from({ length: INSPECTS_AT_ONCE }, next));
}
