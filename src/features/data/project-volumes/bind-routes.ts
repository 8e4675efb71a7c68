import { setImmediate as yieldToEvents } from 'node:timers/promises';
import { type Static, Type } from 'typebox';
import { documentWorker } from '#adapters/worker/documents.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { largeBodies } from '#services/api/json-body.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { whileWaited } from '#services/api/streaming.ts';
import type { MountContext } from './context.ts';
import { BindChoice, recordChoice, Seed } from './core.ts';
import { isBindVolume, seedPrefix } from './document.ts';
import { BindPreview, bindHolders, PreviewRequest, previewDelivery } from './preview.ts';
import { newestOf } from './stored-volumes.ts';
import type { previewReaders } from './worker.ts';

/** A request of this size holds the manifest of the largest bind. */
const PREVIEW_BYTES = 64 * 1024 ** 2;
const PREVIEW_HEAP_MIB = 512;
const Name = Type.String({ pattern: NAME_PATTERN });
const params = Type.Object({ project: Name, volume: Name });
const ChoiceRequest = fields({ ...BindChoice.properties, seed: Type.Optional(Seed) });
export type ChoiceRequest = Static<typeof ChoiceRequest>;
const ChoiceView = Type.Object({
  isRecorded: Type.Boolean(),
  restarted: Type.Array(Type.String()),
  isCopy: Type.Optional(Type.Boolean({ description: 'a read-only bind returned to an earlier upload' })),
});
export type ChoiceView = Static<typeof ChoiceView>;

const read = documentWorker<typeof previewReaders>('previews', PREVIEW_HEAP_MIB);

async function parseLarge(text: string): Promise<PreviewRequest> {
  const { rest, batches } = await read('request', text);
  const files: PreviewRequest['files'] = [];
  for (const batch of batches) {
    files.push(...JSON.parse(batch));
    await yieldToEvents();
  }
  return { ...rest, files };
}

export function bindRoutes(app: Routes, ctx: MountContext, api: ApiContext, expectCurrent: () => Promise<void>): void {
  const expectOwn = async ({ project, volume }: Static<typeof params>, seed = seedPrefix(project)): Promise<void> => {
    if (!isBindVolume(project, volume) || !seed.startsWith(seedPrefix(project)))
      throw new TaskOrgError('invalid_input', `${volume} is not the volume of a relative bind of ${project}`);
    await expectCurrent();
  };
  const details = { params, body: PreviewRequest, audit: false };
  const preview = route('operator', 'What these files would change in a bind', BindPreview, details);
  app.post(
    '/mounts/projects/:project/binds/:volume/preview',
    { ...preview, ...largeBodies(PREVIEW_BYTES), config: { ...preview.config, parseLarge } },
    async ({ params, body }, reply) => {
      await expectOwn(params, body.seed);
      return await previewDelivery(ctx, api, params, body, whileWaited(reply)).catch((cause: Error) => {
        // The client would silently ignore this code, as if its own peer were unreachable.
        throw hasCode(cause, 'unreachable') ? new TaskOrgError('refused', cause.message, { cause }) : cause;
      });
    },
  );
  app.post(
    '/mounts/projects/:project/binds/:volume/choice',
    route('operator', 'Choose how a bind is merged once, or undo a delivery', ChoiceView, {
      params,
      body: ChoiceRequest,
    }),
    async ({ params, body }) => {
      await expectOwn(params, body.seed);
      return await choose(ctx, api, params, body);
    },
  );
}

/** Records the choice. It also restarts the running tasks whose seed is unchanged, since no deployment will. */
async function choose(
  ctx: MountContext,
  api: ApiContext,
  { project, volume }: Static<typeof params>,
  body: ChoiceRequest,
): Promise<ChoiceView> {
  const { choice, undoes } = body;
  const holders = bindHolders(ctx, project, volume);
  // A read-only bind has no data of its own, so it returns to the earlier upload.
  const earlier = undoes && holders[0]?.isCopy && `${holders[0].seed.slice(0, -32)}${undoes}`;
  const isCopy = Boolean(earlier && newestOf(ctx, earlier));
  const seed = (isCopy && earlier) || (body.seed ?? holders[0]?.seed);
  if (seed === undefined || (isCopy && holders.some(({ task }) => task.desired !== 'running')))
    throw new TaskOrgError('refused', `no running service of ${project} mounts ${volume}`, { hint: 'task-org up -d' });
  await commitAndApply(api, volume, recordChoice.create(metaOf(api), { volume, choice: { ...body, seed } }));
  const due = holders.filter(
    (one) =>
      one.task.desired === 'running' &&
      (isCopy || (one.seed === seed && (undoes || one.isWithheld || choice === 'use-project'))),
  );
  for (const { task } of due) {
    const restart = { desired: 'running' as const, restart: true, keepFiles: true as const, seeds: [{ volume, seed }] };
    await commitAndApply(api, task.spec.name, { type: 'task.desire', ...metaOf(api), taskId: task.id, ...restart });
  }
  return { isRecorded: true, restarted: due.map(({ task }) => task.spec.name), isCopy };
}
