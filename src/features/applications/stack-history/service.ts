import { renamedStacks } from '#core/state/renamed-stacks.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { currentPins, pinnedReference } from '#model/image-pin.ts';
import { LIMITS } from '#model/limits.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { expectNoTestStack } from '#services/api/expect-no-test-stack.ts';
import { route } from '#services/api/openapi.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { presentRevision } from '#features/applications/compose/core.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { StackParams as params } from '#features/applications/compose/schemas.ts';
import { filesContexts } from '#features/applications/compose/service.ts';
import type { ImageService } from '#features/applications/images/service.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { historyOf } from './core/choose.ts';
import { GoBackRequest, GoBackResult, StackPoints } from './schemas.ts';
import { goBackTo } from './service/go-back.ts';
import { dataLeftOut } from './service/plan.ts';
import { viewPoint } from './service/text.ts';

export { stackAt } from './service/definition.ts';
export { type Definition, specsAt } from './service/specs-at.ts';

type Images = Pick<ImageService, 'operations' | 'tasks'>;

const dataWork = (): AbortSignal => AbortSignal.timeout(LIMITS.dataWorkMs);

/** An image that no machine has is pulled here, so that the stack is not stopped for one that is gone. */
async function obtainImages(images: Images, specs: readonly TaskSpec[]): Promise<void> {
  const pinned = specs.filter((spec) => currentPins(spec).length > 0);
  if (pinned.length === 0) return;
  const kept = [...(await images.operations.list(dataWork())).values()].flat();
  const names = new Set(kept.flatMap(({ id, references }) => [id, ...references]));
  for (const spec of pinned) {
    if (currentPins(spec).some((pin) => names.has(pin.id) || names.has(pinnedReference(spec.image, pin)))) continue;
    await images.tasks.fetch(spec, dataWork()).catch((cause: unknown) => {
      const why = `the image ${spec.image} of that time is not available: ${toTaskOrgError(cause).message}`;
      throw new TaskOrgError('image_missing', `nothing was changed: ${why}`, {
        hint: 'choose a later point, or add --data-only',
        cause,
      });
    });
  }
}

async function listPoints({ driver }: ApiContext, stack: string): Promise<StackPoints> {
  // Without a master, the history is shown as this peer knows it.
  await driver.readCurrent();
  const state = driver.peer.state();
  expectNoTestStack(state, stack);
  const points = historyOf(state, stack);
  const renamed = points.length > 0 || state.taskNames.has(stack) ? undefined : renamedStacks.get(state, stack);
  if (renamed !== undefined)
    throw new TaskOrgError('refused', `the stack ${stack} is now called ${renamed.to}`, {
      hint: `task-org history ${renamed.to} lists its points`,
    });
  if (points.length + stackTasks(state, stack).length + presentRevision(state, stack) === 0)
    throw new TaskOrgError('not_found', `no stack ${stack}`, { hint: 'task-org compose ls lists the stacks' });
  const listed = points.filter(({ isListed }) => isListed);
  // Data that has not changed since it was adopted has only a backup from before the stack began.
  const rows = listed.length > 0 ? listed : points.filter(({ data }) => data.length > 0).slice(-1);
  return {
    items: rows.map((point) => viewPoint(point)).reverse(),
    warnings: dataLeftOut(state, stack),
  };
}

export const createStackHistoryService = (images: Images, volumes: VolumeTransfers): FeatureService => ({
  routes: (app, api) => {
    app.get(
      '/stacks/:name/history',
      route('viewer', 'List the points that a stack can go back to, also after it was deleted', StackPoints, {
        params,
      }),
      ({ params: { name } }) => listPoints(api, name),
    );
    app.post(
      '/stacks/:name/history/restore',
      route(
        'operator',
        "Take a stack's files, images and data back to a point; the present state becomes a point",
        GoBackResult,
        {
          params,
          body: GoBackRequest,
        },
      ),
      (request, reply) =>
        goBackTo(
          {
            ...filesContexts(api, volumes)(request, reply),
            partsIn: (backup) => volumes.partsIn(backup, dataWork()),
            obtainImages: (specs) => obtainImages(images, specs),
          },
          request.params.name,
          request.body,
        ),
    );
  },
});
