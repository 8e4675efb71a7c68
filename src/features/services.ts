import type { FeatureService } from '../services/feature-service.ts';
import { type BackupService, createBackupService } from './backup/start.ts';
import type { FeatureContext } from './context.ts';
import { createImageService, type ImageService } from './images/start.ts';
import { SidecarService } from './sidecar/service.ts';

export interface FeatureServices {
  /** These two also implement ports of the kernel. */
  readonly images: ImageService;
  readonly backup: BackupService;
  /** In start order, which is also the order of their pre-start hooks. */
  readonly all: readonly FeatureService[];
}

/** Every feature's service. One that needs another gets it as an argument. */
export async function createFeatureServices(ctx: FeatureContext): Promise<FeatureServices> {
  const images = createImageService(ctx);
  const backup = await createBackupService(ctx, images);
  const all: FeatureService[] = [images, backup, new SidecarService(ctx)];
  return { images, backup, all };
}
