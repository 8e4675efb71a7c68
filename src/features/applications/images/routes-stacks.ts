import { type Static, Type } from 'typebox';
import { stackEventSpecs } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { currentPins, isPinnedReference, pinFor, pinnedReference } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskAt } from '#model/task-update.ts';
import type { ApiContext } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { listOf } from '#services/api/schemas.ts';
import { whileWaited } from '#services/api/streaming.ts';
import { listing, nodeName } from '#services/api/views.ts';
import { specsInUse } from '#features/applications/rolling-updates/model.ts';
import type { ImageOperations } from './service/image-operations.ts';
import { type ImageRemoval, References, Removal } from './service/image-removal.ts';

// The routes of `compose images` and `compose down --rmi`.

const ReplicaImage = Type.Object({
  task: Type.String(),
  slot: Type.Number(),
  image: Type.String(),
  id: Type.String({ description: 'empty until a machine has the image' }),
  platform: Type.String(),
  builtAt: Type.Number({ description: 'epoch ms; 0 if unknown' }),
  sizeBytes: Type.Optional(Type.Number({ description: 'absent if no machine in reach has the image' })),
  pinned: Type.Array(Type.String(), {
    description: 'the local tags under which machines keep it and earlier revisions',
  }),
});
export type ReplicaImage = Static<typeof ReplicaImage>;

const RemovalView = Type.Object({ ...Removal.properties, node: Type.String() });
export type RemovalView = Static<typeof RemovalView>;

const pinnedTags = (spec: TaskSpec): string[] => currentPins(spec).map((pin) => pinnedReference(spec.image, pin));

/** The pinned tags that other stacks need to go back to a point of their history, and that no registry can supply. */
const irreplaceableTagsOfOthers = (state: ClusterState, stack: string): string[] =>
  [...stackEventSpecs.all(state).values()]
    .filter((spec) => spec.stack !== stack && currentPins(spec).some((pin) => pin.repoDigest === undefined))
    .flatMap(pinnedTags);

export function replicaImageRoute(app: Routes, api: ApiContext, { list }: ImageOperations): void {
  const { peer } = api.driver;
  app.get(
    '/images/replicas',
    route('viewer', 'The version of the image of each replica', listOf(ReplicaImage), {
      querystring: fields({ stack: Type.Optional(Type.String({ maxLength: 63, description: 'only of this stack' })) }),
    }),
    async ({ query: { stack } }, reply) => {
      const lists = await list(whileWaited(reply));
      const tasks = [...peer.state().tasks.values()].filter(
        ({ spec }) => spec.runtime === 'docker' && (stack === undefined || spec.stack === stack),
      );
      const revisions = Map.groupBy(specsInUse(peer.state()), ({ name }) => name);
      const items = tasks.flatMap((task) =>
        task.slots.map(({ slot, state }): ReplicaImage => {
          const { spec } = taskAt(task, slot);
          const node = state.kind === 'pending' ? peer.self : state.node;
          const pin = pinFor(spec, peer.facts().get(node)?.arch ?? process.arch) ?? currentPins(spec)[0];
          const reference = pin ? pinnedReference(spec.image, pin) : normalizeImage(spec.image);
          // Engines can give one image different ids, so the replica's own machine comes first.
          const local = [lists.get(node) ?? [], ...lists.values()]
            .flat()
            .find(({ id, references }) => id === pin?.id || references.includes(reference));
          return {
            task: spec.name,
            slot,
            image: spec.image,
            id: local?.id ?? pin?.id ?? '',
            platform: pin?.platform ?? '',
            builtAt: pin?.builtAt ?? 0,
            ...(local && { sizeBytes: local.sizeBytes }),
            pinned: [...new Set(revisions.get(spec.name)?.flatMap(pinnedTags))],
          };
        }),
      );
      return listing(api, items);
    },
  );
}

export function removalRoute(app: Routes, api: ApiContext, { list }: ImageOperations, removal: ImageRemoval): void {
  const { peer } = api.driver;
  app.post(
    '/images/remove',
    route(
      'operator',
      'Remove images from every machine, unless a task, a revision or a container uses them',
      listOf(RemovalView),
      {
        body: fields({
          images: References,
          stack: Type.Optional(
            Type.String({ description: 'whose images these are; the history of others keeps its own' }),
          ),
        }),
      },
    ),
    async ({ body: { images, stack } }, reply) => {
      const signal = whileWaited(reply);
      const tags = new Set(images.map(normalizeImage));
      // A pinned tag would keep the image on disk, and is its only name on some machines.
      const pinned = [...(await list(signal)).values()]
        .flat()
        .filter(({ references }) => references.some((one) => tags.has(one)))
        .flatMap(({ references }) => references.filter(isPinnedReference));
      const kept = stack === undefined ? [] : irreplaceableTagsOfOthers(peer.state(), stack);
      const references = [...new Set([...images, ...pinned]).difference(new Set(kept))];
      const nodes = [...peer.state().peers.keys()].filter(
        (id) => peer.facts().get(id)?.runtimes.includes('docker') ?? true,
      );
      const results = await Promise.all(
        nodes.map(async (id) => {
          const removals = await removal
            .remove(id, references, signal)
            .catch((error: unknown): Removal[] =>
              images.map((image) => ({ image, outcome: 'failed', reason: toTaskOrgError(error).message })),
            );
          return removals.map((one) => ({ ...one, node: nodeName(peer, id) }));
        }),
      );
      return listing(api, results.flat());
    },
  );
}
