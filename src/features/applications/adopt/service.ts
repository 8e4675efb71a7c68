import { existsSync } from 'node:fs';
import { Type } from 'typebox';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { Adoption, Attempt, adoptions, holderChoice } from '#core/state/adoptions.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import { dataSetOf } from '#model/backups.ts';
import { encodeCbor } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Transport } from '#ports/transport.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf } from '#services/api/context.ts';
import { bytesOf, fields, route, type Routes } from '#services/api/openapi.ts';
import { FRAMES_TYPE, sendFrames, whileWaited } from '#services/api/streaming.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { encodeError } from '#services/remote/stream-frames.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import { holdersVersion, sharedFolders, stacksUsing } from '#features/applications/compose/core.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { StackParams as params } from '#features/applications/compose/schemas.ts';
import type { FeatureContext } from '#features/context.ts';
import type { ImageService } from '#features/applications/images/service.ts';
import type { ContainerFilesService } from '#features/data/container-files/service.ts';
import type { ProjectVolumeService } from '#features/data/project-volumes/service.ts';
import type { ReplicationService } from '#features/data/replication/service.ts';
import { endAdoption, Outcome } from './core.ts';
import { whyClientsMayHaveWritten } from './core/early-clients.ts';
import { ejectRoutes } from './eject/routes.ts';
import { ownClient } from './moves/context.ts';
import { adoptedDir, movesDir } from './moves/directory.ts';
import type { MoveWatcher } from './moves/watcher.ts';
import { FillRequest, Holders, LocalPeer, METHODS, OriginalsList, SharedFolderList } from './schemas.ts';
import { ORIGINAL_FAULTS } from '#model/machine-faults.ts';
import type { OriginalsWatch } from './originals/watch.ts';

const CHECK_MS = 10_000;

type WithDataRoot = (replica: DesiredReplica) => DesiredReplica;

export function createAdoptService(
  ctx: FeatureContext,
  replication: ReplicationService,
  blobs: BlobService,
  images: ImageService,
  files: Pick<ContainerFilesService, 'save'>,
  edits: Pick<ProjectVolumeService['edits'], 'pickUp'>,
): FeatureService {
  const addEjectRoutes = ejectRoutes(ctx, replication, blobs, images);
  const holdersOf = (stack: string, signal: AbortSignal): Promise<Holders> =>
    localHolders(ctx, replication.withActiveRoot, stack, signal);
  let loading: Promise<MoveWatcher> | undefined;
  let watcher: MoveWatcher | undefined;
  const watch = async (): Promise<void> => {
    loading ??= import('./moves/watcher.ts').then(({ MoveWatcher }) => new MoveWatcher(ctx));
    watcher = await loading;
    await watcher.start();
  };
  const { peer } = ctx.driver;
  let originals: Promise<OriginalsWatch> | undefined;
  /** Loads the watch on first use. Returns undefined unless a stack was adopted from this machine. */
  const watchOriginals = async (): Promise<OriginalsWatch | undefined> => {
    const isFromHere = ({ phase, node }: Adoption): boolean =>
      node === peer.self ? phase === 'adopted' : existsSync(adoptedDir(ctx.dataDir));
    if (![...adoptions.all(peer.state()).values()].some(isFromHere)) return undefined;
    originals ??= Promise.all([import('./originals/watch.ts'), import('./docker/inventory.ts')]).then(
      ([{ OriginalsWatch }, { listContainers }]) =>
        new OriginalsWatch({
          ...ctx,
          self: peer.self,
          state: () => peer.state(),
          listContainers,
          makeLive: (request) => ownClient(ctx.dataDir).json('POST', '/v1/live-folders', request),
        }),
    );
    return await originals;
  };
  const timing = { everyMs: CHECK_MS, raiseAfterMs: 0 };
  return {
    checks: [
      {
        kind: ORIGINAL_FAULTS.containers,
        ...timing,
        run: async () => {
          const watch = await watchOriginals();
          if (watch === undefined) return 'healthy';
          // Reading a folder may take longer than a check.
          import('./originals/earlier-binds.ts')
            .then(({ adoptedBinds }) => adoptedBinds(peer.state(), peer.self, ctx.dataDir))
            .then(edits.pickUp)
            .catch((error: unknown) => ctx.log.debug({ error: String(error) }, 'adopted binds are not watched yet'));
          return await watch.checkContainers();
        },
      },
      {
        kind: ORIGINAL_FAULTS.folders,
        ...timing,
        run: async () => (await watchOriginals())?.checkFolders() ?? 'healthy',
      },
    ],
    routes: (app, api) => {
      app.get(
        '/moves/originals',
        route('admin', 'The folders and volumes that adopted stacks have left on this machine', OriginalsList, {}),
        async () => ({ items: (await (await watchOriginals())?.list()) ?? [] }),
      );
      app.get(
        '/moves/folders',
        route('admin', 'The folders and volumes that several stacks use', SharedFolderList, {}),
        async () => {
          await api.driver.readCurrent();
          const state = peer.state();
          return {
            items: sharedFolders(state).map((one) => ({ ...one, users: stacksUsing(state, one.name, peer.self) })),
          };
        },
      );
      app.get('/moves/peer', route('admin', 'This peer, for commands that run on its machine', LocalPeer, {}), () => {
        const { driver, name, dataDir } = ctx;
        return { id: driver.peer.self, name, dataDir };
      });
      app.post(
        '/moves/watch',
        route('admin', 'Finish or undo the adopt and eject commands of this machine if they die', Type.Object({}), {}),
        () => watch().then(() => ({})),
      );
      app.post(
        '/stacks/:name/adoption/files',
        route(
          'admin',
          "Store the own files of Docker's stopped containers for the services that replace them",
          Type.Object({}),
          { params },
        ),
        async ({ params: { name: stack } }) => {
          const move = await (await import('./moves/journal.ts')).readMove(ctx.dataDir, stack);
          if (move?.kind !== 'adopt')
            throw new TaskOrgError('not_found', `${stack} is not being adopted on this machine`);
          for (const { container, task, slot } of move.heirs ?? [])
            await files.save({ set: dataSetOf(task, slot), container, origin: { stack, attempt: move.attempt } });
          return {};
        },
      );
      adoptionRoutes(app, api, ctx.transport, holdersOf);
      addEjectRoutes(app, api);
    },
    onRequest: (method, payload, signal) =>
      method === METHODS.list
        ? import('./eject/live-volumes.ts').then(({ answerListing }) => answerListing(replication, payload, signal))
        : undefined,
    onStream: (from, method, payload, stream, signal) => {
      if (method !== METHODS.fill && method !== METHODS.read) return undefined;
      const serving =
        method === METHODS.fill
          ? import('./copy/fill.ts').then(({ fillVolume }) =>
              fillVolume(ctx, holdersOf, [from, payload, stream, signal]),
            )
          : import('./eject/live-volumes.ts').then(({ serveVolume }) => serveVolume(replication, payload, stream));
      return serving
        .catch((error: unknown) => stream.write(encodeError(error)).then(() => stream.end()))
        .catch(() => {});
    },
    onApiReady: async () => (existsSync(movesDir(ctx.dataDir)) ? await watch() : undefined),
    problems: () => watcher?.problems() ?? [],
    stop: async () => await (await loading)?.stop(),
  };
}

function adoptionRoutes(
  app: Routes,
  api: ApiContext,
  transport: Transport,
  holdersOf: (stack: string, signal: AbortSignal) => Promise<Holders>,
): void {
  app.get(
    '/stacks/:name/adoption/holders',
    route('admin', 'Where this machine has mounted the volumes of a stack that is being adopted', Holders, { params }),
    async ({ params: { name } }, reply) => {
      expectOk(await api.driver.readCurrent(), `stack ${name}`);
      return await holdersOf(name, whileWaited(reply));
    },
  );
  const Frames = bytesOf(FRAMES_TYPE, 'Frames: 1 a message of the transfer; last 6 error as JSON.');
  app.post(
    '/stacks/:name/adoption/fill',
    route('admin', 'Connect to the machine that receives a volume of a stack that is being adopted', Frames, {
      params,
      querystring: FillRequest,
      body: Frames,
    }),
    async ({ params: { name: stack }, query, body }, reply) => {
      const { node } = holderChoice(adoptions.get(api.driver.peer.state(), stack)?.choices, query.task) ?? {};
      if (node === undefined) throw new TaskOrgError('not_found', `no other machine receives ${query.task}`);
      const gone = whileWaited(reply);
      const stream = await transport.openStream(node, METHODS.fill, encodeCbor({ stack, ...query }), gone);
      const forward = async (): Promise<void> => {
        for await (const bytes of body as AsyncIterable<Uint8Array>) await stream.write(bytes);
        await stream.end();
      };
      forward().catch((error: Error) => stream.abort(error));
      return await sendFrames(reply, () => stream.source, gone);
    },
  );
  const Ended = Type.Object({
    adoption: Type.Optional(Adoption),
    staysBecause: Type.Optional(Type.String({ description: 'why a stack that has failed counts as adopted' })),
  });
  const startedAt = api.clock.wall();
  app.post(
    '/stacks/:name/adoption/end',
    route('admin', 'End an attempt to adopt a stack', Ended, {
      params,
      body: fields({ attempt: Attempt, outcome: Outcome }),
    }),
    async ({ params: { name: stack }, body }) => {
      const { peer } = api.driver;
      // After a restart of this peer, a replica that waits may have run before.
      const hasSeenAll = (adoptions.get(peer.state(), stack)?.at ?? 0) > startedAt;
      const replicas = hasSeenAll ? peer.replicas() : peer.replicas().filter(({ state }) => state === 'running');
      const staysBecause =
        body.outcome === 'failed' ? whyClientsMayHaveWritten(peer.state(), stack, replicas) : undefined;
      const outcome = staysBecause === undefined ? body.outcome : 'adopted';
      await commitAndApply(api, `adoption of ${stack}`, endAdoption.create(metaOf(api), { ...body, stack, outcome }));
      const adoption = adoptions.get(peer.state(), stack);
      return { ...(adoption && { adoption }), ...(staysBecause && { staysBecause }) };
    },
  );
}

async function localHolders(
  { driver: { peer }, runtime }: FeatureContext,
  withDataRoot: WithDataRoot,
  stack: string,
  signal: AbortSignal,
): Promise<Holders> {
  const holders: Holders = { basis: holdersVersion(peer.state(), stack), waiting: [], volumes: [] };
  for (const { id: taskId, spec, specVersion, slots } of stackTasks(peer.state(), stack)) {
    const replica = peer.replicas().find((one) => one.taskId === taskId && (one.specVersion ?? 1) === specVersion);
    const { state, generation } = slots[0] ?? {};
    const isHere = state?.kind === 'assigned' && state.node === peer.self && replica?.state === 'running';
    const { node = peer.self } = holderChoice(adoptions.get(peer.state(), stack)?.choices, spec.name) ?? {};
    // That machine waits for its own mount before it writes.
    const isThere = state?.kind === 'assigned' && activeVolume(peer.state(), dataSetOf(spec.name, 0))?.primary === node;
    if (node !== peer.self && isThere) continue;
    if (!spec.volumesOnly || !isHere || generation === undefined) {
      holders.waiting.push(spec.name);
      continue;
    }
    const own = withDataRoot({ taskId, slot: 0, generation, specVersion, spec, exclusive: true });
    for (const { name, path } of (await runtime(spec.runtime)?.dataParts(own, signal)) ?? [])
      if (name.startsWith('volume/'))
        holders.volumes.push({ task: spec.name, volume: name.slice('volume/'.length), directory: path });
  }
  return holders;
}
