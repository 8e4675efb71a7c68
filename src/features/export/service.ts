import type { FeatureService } from '../../services/feature-service.ts';
import { createForeignStores } from '../../storage/blobs/foreign-stores.ts';
import type { BackupService } from '../backup/start.ts';
import type { FeatureContext } from '../context.ts';
import { exportRoutes } from './routes.ts';

export function createExportService({ settings }: FeatureContext, { ctx: backup }: BackupService): FeatureService {
  const foreign = createForeignStores(backup.scratchDir, settings.data);
  return { routes: (app, api) => exportRoutes(app, { ...api, backup, foreign }) };
}
