import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { METHOD_READINGS, type ReadVolume } from './service/method.ts';

/** Says in `why` what makes a task slow. It measures only when it is asked. */
export function createSlownessService(ctx: FeatureContext, readVolume: ReadVolume): FeatureService {
  const answer = async (payload: Uint8Array): Promise<Uint8Array> =>
    await (await import('./service/readings.ts')).answerReadings(ctx, readVolume, payload);
  return {
    views: { measureWhy: async (task) => await (await import('./service/ask.ts')).askSlowness(ctx, answer, task) },
    onRequest: (method, payload) => (method === METHOD_READINGS ? answer(payload) : undefined),
  };
}
