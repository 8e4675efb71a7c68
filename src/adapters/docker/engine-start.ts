import { uptime } from 'node:os';
import { type Call, type EngineApi, EngineError } from './engine-api.ts';

/**
 * When the engine last started with no container running, in epoch milliseconds. No container that started earlier has outlived
 * that. The API does not tell this time, but the engine creates its default network again at each start, after it has stopped what
 * the previous engine left, and not if it restores running containers (`live-restore`). Without that network: the machine's boot.
 */
export async function engineStartedAt(api: EngineApi, options: Omit<Call, 'method' | 'path'>): Promise<number> {
  try {
    const { Created = '' } = await api.call<{ Created?: string }>({
      method: 'GET',
      path: '/networks/bridge',
      ...options,
    });
    return Date.parse(Created) || 0;
  } catch (error) {
    if (error instanceof EngineError) return Date.now() - uptime() * 1000;
    throw error;
  }
}
