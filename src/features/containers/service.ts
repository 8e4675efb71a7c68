import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import { containerRoutes } from './routes.ts';
import { METHOD_ACCESS } from './schemas.ts';
import { type BetweenBackups, createAccessServer } from './server.ts';

/** The files and processes of running containers, from any machine. */
export function createContainerService(ctx: FeatureContext, betweenBackups: BetweenBackups): FeatureService {
  const serve = createAccessServer({
    peer: ctx.driver.peer,
    runtime: ctx.runtime,
    dataDir: ctx.dataDir,
    betweenBackups,
  });
  return {
    routes: containerRoutes,
    onStream: (_from, method, payload, stream, signal) =>
      method === METHOD_ACCESS ? serve(payload, stream, signal) : undefined,
  };
}
