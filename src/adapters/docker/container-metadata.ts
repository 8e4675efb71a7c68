import { dockerClient } from './docker-client.ts';
import { EngineApi, runtimeFailed } from './engine-api.ts';

/** A container's labels and exposed ports (`80/tcp`), including those of its image. */
export async function containerMetadata(
  id: string,
  signal: AbortSignal,
): Promise<{ labels: Record<string, string>; exposed: string[] }> {
  const { Config } = await dockerClient(new EngineApi(undefined), { signal })
    .getContainer(id)
    .inspect()
    .catch((error: unknown) => Promise.reject(runtimeFailed(error, `container ${id.slice(0, 12)}`)));
  return { labels: Config.Labels ?? {}, exposed: Object.keys(Config.ExposedPorts ?? {}) };
}
