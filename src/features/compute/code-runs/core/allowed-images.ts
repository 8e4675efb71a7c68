import { Type } from 'typebox';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { Closed, Str } from '#model/record-schemas.ts';

// A run can read all of its image, and the cluster fetches that with its own registry logins. So submitters choose from a list.

const ALLOWED_IMAGES_SINCE = 9;
export const MAX_ALLOWED_IMAGES = 100;
/** Docker Hub's public images for the languages that the page offers. */
const DEFAULT_IMAGES = ['busybox:*', 'eclipse-temurin:*', 'gcc:*', 'python:*'];
const KEY = 'submitter';

const Images = Type.Array(Str(512), { maxItems: MAX_ALLOWED_IMAGES });
export const imageLists = defineRecord({
  prefix: 'code-images',
  schema: Images,
  exportedSince: ALLOWED_IMAGES_SINCE,
});

export const allowedImages = (state: ClusterState): readonly string[] => imageLists.get(state, KEY) ?? DEFAULT_IMAGES;

/** `NAME:*` matches no digest, because some engines resolve a digest whatever the name before it. */
export function isAllowedImage(state: ClusterState, reference: string): boolean {
  const image = normalizeImage(reference);
  const anyTag = image.includes('@') ? image : image.replace(/:[\w.-]+$/, ':*');
  return allowedImages(state).some((entry) => entry === image || entry === anyTag);
}

/** The entries are normalized. */
export const changeAllowedImages = defineCommand({
  name: 'code.images',
  schema: Closed({ images: Images, allow: Type.Boolean() }),
  apply: (change, { images, allow }) => {
    const before = allowedImages(change.state);
    const unlisted = images.find((image) => !before.includes(image));
    if (!allow && unlisted !== undefined)
      return refused('not_found', `${unlisted} is not on the list; task-org code images shows its entries`);
    const after = allow ? [...new Set([...before, ...images])] : before.filter((image) => !images.includes(image));
    if (after.length > MAX_ALLOWED_IMAGES)
      return refused('limit', `the list holds ${MAX_ALLOWED_IMAGES} entries; disallow some, or use NAME:*`);
    imageLists.put(change, KEY, after.sort());
    return OK;
  },
});
