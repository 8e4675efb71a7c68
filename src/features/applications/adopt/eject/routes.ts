import type { FastifyReply } from 'fastify';
import { Type } from 'typebox';
import { adoptions } from '#core/state/adoptions.ts';
import { endReplacement } from '#core/state/replacements.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { Str } from '#model/record-schemas.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf } from '#services/api/context.ts';
import { bytesOf, fields, flag, route, type Routes } from '#services/api/openapi.ts';
import { NDJSON_TYPE, openLines, whileWaited } from '#services/api/streaming.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import { STACK_LIMITS, stackTasks } from '#features/applications/compose/model.ts';
import { StackParams as params } from '#features/applications/compose/schemas.ts';
import { takeDown } from '#features/applications/compose/service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { ImageService } from '#features/applications/images/service.ts';
import { Seed } from '#features/data/project-volumes/core.ts';
import type { ReplicationService } from '#features/data/replication/service.ts';
import { undoEjection } from '../core/ejection.ts';
import { ownClient } from '../moves/context.ts';
import { type EjectLine, EjectOutcome, Survey } from './schemas.ts';
import { expectNoConflict } from '#services/api/operations.ts';

const MAX_BINDS = 1024;
const LINES = bytesOf(NDJSON_TYPE, 'progress, and then {done} or {error}');
const Binds = Type.Array(fields({ volume: Str(128), seed: Seed }), { maxItems: MAX_BINDS });
const Images = Type.Array(fields({ task: Str(128), image: Str(1024) }), { maxItems: STACK_LIMITS.services });

async function withProgress(reply: FastifyReply, work: (report: (line: EjectLine) => void) => Promise<void>) {
  const report = openLines<EjectLine>(reply);
  try {
    await work(report);
    report({ done: true });
  } catch (error) {
    const { code, message, hint } = toTaskOrgError(error);
    report({ error: { code, message, hint } });
  }
  reply.raw.end();
}

/** No request names a path of this machine. The peer takes all paths from the journal, which only root can write. */
export function ejectRoutes(
  { dataDir, transport }: FeatureContext,
  volumes: ReplicationService,
  blobs: BlobService,
  images: ImageService,
): (app: Routes, api: ApiContext) => void {
  const handOvers = new Map<string, { readonly ended: Promise<void>; readonly inUse: Set<ChunkId> }>();
  const roots = (): ChunkId[] => [...handOvers.values()].flatMap(({ inUse }) => [...inUse]);
  blobs.register({
    inUse: () => handOvers.size > 0,
    snapshots: async () => ({ roots: roots(), storedHere: new Set() }),
  });
  const journal = () => import('../moves/journal.ts');

  async function run(api: ApiContext, stack: string, inUse: Set<ChunkId>, reply: FastifyReply): Promise<void> {
    const ended = new AbortController();
    const signal = AbortSignal.any([whileWaited(reply), ended.signal]);
    const [{ readMove, writeMove }, { handOver }] = [await journal(), await import('./hand-over.ts')];
    const move = await readMove(dataDir, stack);
    if (move?.kind !== 'eject' || move.step !== 'copying')
      throw new TaskOrgError('refused', `no eject of ${stack} has begun here`, { hint: 'sudo task-org eject' });
    const record = writeMove.bind(null, dataDir, stack);
    const client = ownClient(dataDir);
    const ctx = { client, api, blobs, transport, volumes, stack, signal, live: move.live ?? [] };
    await withProgress(reply, (report) =>
      handOver({ ...ctx, move, record, report, inUse, staged: new Map() }).finally(() => ended.abort()),
    );
  }

  return (app, api) => {
    const { peer } = api.driver;
    app.post(
      '/stacks/:name/ejection/survey',
      route('admin', 'The data and images that a stack has, for eject', Survey, {
        params,
        body: fields({ binds: Binds, live: flag('read every replicated volume where it is mounted') }),
        audit: false,
      }),
      async ({ params: { name: stack }, body }, reply) => {
        expectOk(await api.driver.readCurrent(), `stack ${stack}`);
        await expectNoConflict(api, `eject of stack ${stack}`, { kind: 'eject', stack, driver: api.self });
        const { chooseLive, survey } = await import('./survey.ts');
        const live = chooseLive(peer.state(), stack, body.live === true);
        return await survey({ api, blobs, transport, volumes, stack, live, signal: whileWaited(reply) }, body.binds);
      },
    );
    app.post(
      '/stacks/:name/ejection/images',
      route('admin', "Bring the images of a stack's tasks to this machine, to stay", LINES, {
        params,
        body: fields({ images: Images }),
      }),
      ({ params: { name }, body }, reply) =>
        withProgress(reply, async (report) => {
          const signal = whileWaited(reply);
          for (const { task, image } of body.images) {
            report({ text: `fetching the image ${image}` });
            const spec = stackTasks(peer.state(), name).find((one) => one.spec.name === task)?.spec;
            await images.giveToUser(spec?.image === image ? spec : image, signal);
          }
        }),
    );
    app.post(
      '/stacks/:name/ejection/hand-over',
      route(
        'admin',
        'Write the data of a stack to where the eject command of this machine has said, and stop it',
        LINES,
        { params },
      ),
      async ({ params: { name } }, reply) => {
        if (handOvers.has(name)) throw new TaskOrgError('busy', `an eject of ${name} has not ended`);
        const inUse = new Set<ChunkId>();
        const running = run(api, name, inUse, reply).finally(() => handOvers.delete(name));
        handOvers.set(name, { ended: Promise.allSettled([running]).then(() => {}), inUse });
        await running;
      },
    );
    app.post(
      '/stacks/:name/ejection/end',
      route('admin', 'End the eject that this machine has begun', Type.Object({ isEjected: Type.Boolean() }), {
        params,
        body: fields({ outcome: EjectOutcome }),
      }),
      async ({ params: { name: stack }, body: { outcome } }) => {
        await handOvers.get(stack)?.ended;
        const move = await (await journal()).readMove(dataDir, stack);
        const attempt = move?.kind === 'eject' ? move.attempt : undefined;
        if (attempt === undefined) return { isEjected: false };
        // A commit that arrives after this entry is refused.
        await commitAndApply(api, `eject of ${stack}`, endReplacement.create(metaOf(api), { id: attempt }));
        if (outcome === 'failed')
          await commitAndApply(api, `eject of ${stack}`, undoEjection.create(metaOf(api), { stack, attempt }));
        expectOk(await api.driver.readCurrent(), `eject of ${stack}`);
        const isEjected = adoptions.get(peer.state(), stack)?.attempt === attempt;
        if (isEjected && outcome === 'started') await takeDown(api, stack, false);
        return { isEjected };
      },
    );
  };
}
