import type { FeatureService } from '../services/feature-service.ts';
import { type BackupService, createBackupService } from './backup/start.ts';
import type { FeatureContext } from './context.ts';
import { createImageService, type ImageService } from './images/start.ts';
import { SidecarService } from './sidecar/service.ts';
import { createMountService, type MountService } from './mounts/service.ts';
import { createRolloutService } from './rollout/service.ts';
import { createComposeService } from './compose/service/index.ts';

export interface FeatureServices {
  /** These also implement ports of the kernel. */
  readonly images: ImageService;
  readonly backup: BackupService;
  readonly mounts: MountService;
  /** In start order, which is also the order of their pre-start hooks. */
  readonly all: readonly FeatureService[];
}

/** Every feature's service. One that needs another gets it as an argument. */
export async function createFeatureServices(ctx: FeatureContext): Promise<FeatureServices> {
  const images = createImageService(ctx);
  const backup = await createBackupService(ctx, images);
  const mounts = createMountService(ctx, backup);
  const all: FeatureService[] = [images, backup, createComposeService(ctx), mounts, new SidecarService(ctx)];
  all.push(createRolloutService(ctx, images));
  return { images, backup, mounts, all };
}
