import { TaskOrgError } from '../../../model/errors.ts';
import type { LocalImage } from '../../../ports/images.ts';
import { dockerClient } from '../docker-client.ts';
import { type EngineApi, EngineError, runtimeFailed } from '../engine-api.ts';

// Short questions to the engine about its images.

export interface InspectedImage {
  readonly Id: string;
  readonly RootFS?: { readonly Layers?: readonly string[] };
  /** Lowest last, divided by colons. */
  readonly GraphDriver?: {
    readonly Name?: string;
    readonly Data?: { readonly UpperDir?: string; readonly LowerDir?: string } | null;
  } | null;
}
/** Of an image that is here for a moment only: `lowest-layer.ts`. */
export const TEMPORARY_LABEL = 'org.task-org.passing';

/** Newest first. */
export async function listImages(api: EngineApi, signal: AbortSignal): Promise<readonly LocalImage[]> {
  try {
    const all = await dockerClient(api, { signal }).listImages();
    const permanent = all.filter(({ Labels }) => Labels?.[TEMPORARY_LABEL] === undefined);
    return permanent.map(({ Id, Size, RepoTags }) => ({
      id: Id,
      sizeBytes: Size,
      references: (RepoTags ?? []).filter((tag) => !tag.startsWith('<none>')),
    }));
  } catch (error) {
    throw runtimeFailed(error, 'images');
  }
}

/** By name or id; undefined when it is not there. */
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

/** Slashes stand in the path as they are. Throws invalid_input for what is no reference. */
export function escapedReference(reference: string): string {
  if (reference === '' || /(^|\/)\.{1,2}(\/|$)/.test(reference))
    throw new TaskOrgError('invalid_input', `'${reference}' is not an image reference`, { hint: 'write NAME:TAG' });
  return reference.split('/').map(encodeURIComponent).join('/');
}
