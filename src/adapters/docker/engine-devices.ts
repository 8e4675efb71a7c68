import { DEFAULT_RUNTIMES, runtimeDevice } from '#model/devices.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';

const TIMEOUT_MS = 10_000;
/** What facts can carry of them. */
const MAX_DEVICES = 64;
const MAX_NAME_LENGTH = 128;

interface EngineInfo {
  readonly Runtimes?: Readonly<Record<string, unknown>> | null;
  /** Since Docker 28.2. */
  readonly DiscoveredDevices?: readonly { readonly Source: string; readonly ID: string }[] | null;
}

/** The engine's additional runtimes and its CDI devices, as entries of a machine's offered devices. */
export async function readEngineDevices(api: EngineApi): Promise<string[]> {
  const info = (await dockerClient(api, { timeoutMs: TIMEOUT_MS }).info()) as EngineInfo;
  const runtimes = Object.keys(info.Runtimes ?? {}).filter((name) => !DEFAULT_RUNTIMES.test(name));
  const cdi = (info.DiscoveredDevices ?? []).filter(({ Source }) => Source === 'cdi').map(({ ID }) => ID);
  return [...runtimes.map(runtimeDevice), ...cdi]
    .filter((name) => name.length <= MAX_NAME_LENGTH)
    .slice(0, MAX_DEVICES);
}
