import { TaskOrgError } from '#model/errors.ts';
import type { LocalImage } from '#ports/images.ts';
import { dockerClient } from '../docker-client.ts';
import { type EngineApi, EngineError, runtimeFailed } from '../engine-api.ts';

export interface InspectedImage {
  readonly Id: string;
  readonly RootFS?: { readonly Layers?: readonly string[] };
  /** `LowerDir` is separated by colons, lowest layer last. */
  readonly GraphDriver?: {
    readonly Name?: string;
    readonly Data?: { readonly UpperDir?: string; readonly LowerDir?: string } | null;
  } | null;
}
/** Marks the temporary images of `lowest-layer.ts`. */
export const TEMPORARY_LABEL = 'org.task-org.passing';

/** Newest first. */
export async function listImages(api: EngineApi, signal: AbortSignal): Promise<readonly LocalImage[]> {
  try {
    const all = await dockerClient(api, { signal }).listImages();
    const permanent = all.filter(({ Labels }) => Labels?.[TEMPORARY_LABEL] === undefined);
    return permanent.map(({ Id, Size, RepoTags }) => ({
      id: Id,
      sizeBytes: Size,
      // containerd's store lists names with a digest here too, which other stores leave out.
      references: (RepoTags ?? []).filter((tag) => !tag.startsWith('<none>') && !tag.includes('@')),
    }));
  } catch (error) {
    throw runtimeFailed(error, 'images');
  }
}

/** By name or id. Undefined if the engine lacks the image. */
export async function inspectImage(
  api: EngineApi,
  reference: string,
  signal: AbortSignal,
): Promise<InspectedImage | undefined> {
  try {
    return (await dockerClient(api, { signal }).getImage(escapedReference(reference)).inspect()) as InspectedImage;
  } catch (error) {
    if (error instanceof EngineError && error.status === 404) return undefined;
    throw runtimeFailed(error, `image ${reference}`);
  }
}

/** Escapes a reference for a URL path, keeping its slashes. Throws invalid_input if it is not a reference. */
export function escapedReference(reference: string): string {
  if (reference === '' || /(^|\/)\.{1,2}(\/|$)/.test(reference))
    throw new TaskOrgError('invalid_input', `'${reference}' is not an image reference`, { hint: 'write NAME:TAG' });
  return reference.split('/').map(encodeURIComponent).join('/');
}
