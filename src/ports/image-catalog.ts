import type { ImageVersion } from '../model/image-pin.ts';

/** Names and identities of the images in this machine's engine. */
export interface ImageCatalog {
  /** Undefined when the engine has no image by this name or id. */
  identify(reference: string, signal: AbortSignal): Promise<ImageVersion | undefined>;
  /** The image of a running container of this version of the task, whatever has become of its tag since. */
  runningImage(taskId: string, specVersion: number, signal: AbortSignal): Promise<ImageVersion | undefined>;
  tag(image: string, as: string, signal: AbortSignal): Promise<void>;
  /** Removing the last tag removes the image, unless a container uses it. */
  untag(reference: string, signal: AbortSignal): Promise<void>;
  /** Asks the registry for which platforms it has the image. */
  registryPlatforms(reference: string, signal: AbortSignal): Promise<readonly string[]>;
}
