import { expect, it } from 'vitest';
import { findImagesToRemove } from '#features/applications/compose/cli/down-images.ts';

const client = {
  get: async () => ({
    tasks: [{ name: 'photos-app', service: 'app' }],
    items: [{ task: 'photos-app', image: 'gallery:1', pinned: [] }],
  }),
};
const readFile = (path: string) => (path === '/photos/compose.yaml' ? 'services: {web: {image: trial:1}}' : undefined);

it.each([
  [undefined, false],
  ['photos', true],
])('down --rmi with the name %s takes the images of services that the file lacks: %s', async (name, isTaken) => {
  const found = await findImagesToRemove(
    client as never,
    { cwd: '/photos', environment: {}, readFile, name },
    'all',
    [],
  );
  expect([...found.keys()].some((image) => image.includes('gallery'))).toBe(isTaken);
});
