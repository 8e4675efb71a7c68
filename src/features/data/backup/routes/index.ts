import type { Routes } from '#services/api/openapi.ts';
import type { BackupApiContext } from './context.ts';
import { drillRoutes } from './drill.ts';
import { fileRoutes } from './files.ts';
import { removalRoutes } from './removals.ts';
import { dataRoutes } from './volumes.ts';

export function backupRoutes(app: Routes, ctx: BackupApiContext): void {
  for (const add of [dataRoutes, drillRoutes, fileRoutes, removalRoutes]) add(app, ctx);
}
