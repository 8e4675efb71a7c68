import type { ApiClient } from '#client/api-client.ts';
import { isPinnedReference } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { type Listing, print, printWarnings } from '#terminal/output.ts';
import type { RemovalView } from '#features/applications/images/client.ts';
import { findProjectName, type LoadOptions, loadProject } from '../loader/load-project.ts';
import { imageOf } from '../translate/names.ts';
import { fetchImages } from './images.ts';
import { fetchAllServices, unlessInvalid } from './project.ts';

const REFERENCES_PER_REQUEST = 256;

interface ImagesToRemove {
  readonly stack: string;
  /** The references that `down --rmi` removes, each with the image that it belongs to. */
  readonly references: ReadonlyMap<string, string>;
}

/**
 * Call before the services are removed. `local`: only images that were built under their default name. `named` empty: of all
 * services, deployed or only in the files.
 */
export async function findImagesToRemove(
  client: ApiClient,
  options: LoadOptions,
  mode: 'local' | 'all',
  named: readonly string[],
): Promise<ImagesToRemove> {
  const stack = findProjectName(options);
  const tasks = await fetchAllServices(client, stack);
  const deployed = (await fetchImages(client, stack)).map((one) => ({
    ...one,
    service: tasks.find(({ name }) => name === one.task)?.service ?? '',
  }));
  const project = unlessInvalid(() => loadProject({ ...options, services: named }));
  const declared = project
    ? [...project.services.keys()].map((service) => ({ service, image: imageOf(project, service), pinned: [] }))
    : [];
  const references = new Map<string, string>();
  for (const { service, image, pinned } of [...deployed, ...declared]) {
    if (named.length > 0 && !named.includes(service)) continue;
    if (mode === 'local' && image !== `${stack}-${service}`.toLowerCase()) continue;
    for (const reference of [normalizeImage(image), ...pinned]) references.set(reference, normalizeImage(image));
  }
  return { stack, references };
}

/** An image that is in use is only a warning, as in Docker. */
export async function removeImages(client: ApiClient, { stack, references }: ImagesToRemove): Promise<void> {
  const items: RemovalView[] = [];
  for (const left = [...references.keys()]; left.length > 0;) {
    const images = left.splice(0, REFERENCES_PER_REQUEST);
    items.push(...(await client.json<Listing<RemovalView>>('POST', '/v1/images/remove', { images, stack })).items);
  }
  const results = items
    .map((one) => ({ ...one, image: references.get(one.image) ?? one.image }))
    .filter(({ image, outcome }) => outcome === 'failed' || !isPinnedReference(image));
  for (const [, same] of Map.groupBy(results, ({ image, outcome, reason }) => `${image} ${outcome} ${reason}`)) {
    const { image, outcome, reason } = same[0] as RemovalView;
    const nodes = [...new Set(same.map(({ node }) => node))].sort().join(', ');
    if (outcome === 'removed') print(`image ${image} removed from ${nodes}`);
    else printWarnings([`image ${image} is not removed from ${nodes}: ${reason}`]);
    if (outcome === 'failed') process.exitCode = 1;
  }
}
