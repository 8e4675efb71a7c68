import type { FastifyRequest } from 'fastify';
import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { type ApiContext, expectOk, proposeCommand } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { includesRole } from '#features/cluster/api-access/model.ts';
import { principalOf } from '#features/cluster/api-access/service.ts';
import { allowedImages, changeAllowedImages, isAllowedImage, MAX_ALLOWED_IMAGES } from './core/allowed-images.ts';
import { AllowedImages, checkImageName, invalid } from './schemas.ts';

/** `sha256:*` would match every image id. */
const ENTRY = /^(?!sha256:\*)(?:[\w.-]+(?::\d+)?\/)*\w[\w.-]*(?::\*|(?::\w[\w.-]*)?(?:@sha256:[0-9a-f]{64})?)$/;

/** Throws forbidden unless the caller may run code in this image. */
export async function expectAllowedImage({ driver }: ApiContext, request: FastifyRequest, image: string) {
  if (includesRole(principalOf(request).role, 'operator')) return;
  // The list may have been changed through another peer a moment ago.
  expectOk(await driver.readCurrent(), 'run code');
  if (isAllowedImage(driver.peer.state(), image)) return;
  throw new TaskOrgError('forbidden', `image: ${image} is not allowed for submitters`, {
    hint: `use one that task-org code images lists, or ask an operator to run task-org code allow ${image}`,
  });
}

function toEntry(image: string): string {
  const entry = normalizeImage(image);
  if (!ENTRY.test(entry))
    throw invalid('images', `expected NAME:TAG, NAME:* or NAME@DIGEST, not ${JSON.stringify(image)}`);
  checkImageName('images', image);
  return entry;
}

export function allowedImageRoutes(app: Routes, api: ApiContext): void {
  const view = (): AllowedImages => ({ items: allowedImages(api.driver.peer.state()).map((image) => ({ image })) });
  app.get('/code/images', route('viewer', 'The images that submitters may use', AllowedImages), view);

  // Normalizing may add `:latest`.
  const entry = Type.String({ maxLength: 500, description: 'NAME:TAG, NAME:* for every tag, or NAME@DIGEST' });
  const body = fields({ images: Type.Array(entry, { minItems: 1, maxItems: MAX_ALLOWED_IMAGES }) });
  for (const [verb, summary] of [
    ['allow', 'Let submitters use images'],
    ['disallow', 'Take images off the list for submitters'],
  ] as const)
    app.post(`/code/images/${verb}`, route('operator', summary, AllowedImages, { body }), async (request) => {
      const change = { images: request.body.images.map(toEntry), allow: verb === 'allow' };
      await proposeCommand(api, `${verb} images`, changeAllowedImages, change);
      return view();
    });
}
