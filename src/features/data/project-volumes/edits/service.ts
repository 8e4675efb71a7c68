import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import type { FastifyRequest } from 'fastify';
import { type Static, Type } from 'typebox';
import { sameValue } from '#core/state/stable.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { FAULT_LIMITS, ORIGINAL_FAULTS } from '#model/machine-faults.ts';
import { checker, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';
import { type ApiContext, commitAndApply, metaOf, untilApplied } from '#services/api/context.ts';
import { route } from '#services/api/openapi.ts';
import { nodeName } from '#services/api/views.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';
import type { MountContext } from '../context.ts';
import { bindHomes, copiedBinds, EDITS_VERSION, hasEdits, presentSeed, readersOf, recordHomes } from '../core/edits.ts';
import { isBindVolume, seedPrefix } from '../names.ts';
import type { HomeFolders, LocalBind } from './homes.ts';
import { type ReplicaDeps, ReplicaEdits } from './replicas.ts';
import { type DeployedBind, HOMES_FILE, HomesRequest, HomesView } from './schemas.ts';

/** `home` asks for the folders' pending edits to be recorded, and `replicas` for the records up to `index` to be delivered. */
const METHOD_FLUSH = 'mounts.flush-edits';
const FlushRequest = Type.Object({ step: Type.Enum(['home', 'replicas']), taskId: TaskIdSchema, index: Whole() });
type FlushRequest = Static<typeof FlushRequest>;
const FlushAnswer = Type.Object({ problems: Type.Array(Type.String()), index: Whole(), isEdited: Type.Boolean() });
type FlushAnswer = Static<typeof FlushAnswer>;
const checkRequest = checker(FlushRequest);
const checkAnswer = checker(FlushAnswer);
/** A command waits at most this long for each of the two steps. */
const FLUSH_MS = 20_000;

const CHECK_MS = 5000;
const REMEDY = "run task-org up in the project's folder";
/** The keys of the records that decide what is watched and delivered. */
const RELEVANT = /^(task|adoption|mount-home|mount-edit)\//;

export interface EditService extends FeatureService {
  /** For the read-only binds of a stack that an earlier release adopted on this machine. It may be called repeatedly. */
  pickUp(binds: readonly LocalBind[]): Promise<void>;
}

/** Delivers saved edits of read-only binds to running replicas. See README.md. */
export function createEditService(
  { dataDir, notices, transport }: FeatureContext,
  ctx: MountContext,
  deps: ReplicaDeps & { isLocalRequest(request: FastifyRequest): boolean },
): EditService {
  const { peer } = ctx;
  const replicas = new ReplicaEdits(ctx, deps);
  const started = Promise.withResolvers<ApiContext>();
  const mayWatch = process.platform === 'linux' && process.getuid?.() === 0;
  let homes: HomeFolders | undefined;
  let opening: Promise<HomeFolders> | undefined;
  let unsubscribe: (() => void) | undefined;
  let timer: NodeJS.Immediate | undefined;

  async function load(): Promise<HomeFolders> {
    const { HomeFolders } = await import('./homes.ts');
    const loaded = new HomeFolders(ctx, await started.promise, dataDir);
    await loaded.load();
    return (homes = loaded);
  }
  const openHomes = (): Promise<HomeFolders> => (opening ??= load());

  function reconcile(): void {
    timer = undefined;
    homes?.reconcile();
    replicas.reconcile();
  }

  /** Records where the binds were deployed from. Only the peer's own user may name a path. Returns warnings. */
  async function recordDeployment(api: ApiContext, project: string, binds: DeployedBind[], isLocal: boolean) {
    for (const { volume, seed, skipped = seed } of binds)
      if (!isBindVolume(project, volume) || ![seed, skipped].every((one) => one.startsWith(seedPrefix(project))))
        throw new TaskOrgError('invalid_input', `${volume} is not the volume of a relative bind of ${project}`);
    if (!clusterSupports(peer.state(), EDITS_VERSION)) return [];
    const folders = isLocal && mayWatch && binds.some(({ source }) => source) ? await openHomes() : undefined;
    const watched: LocalBind[] = [];
    const warnings: string[] = [];
    for (const { volume, source } of binds) {
      if (source === undefined || folders === undefined) continue;
      const obstacle = await folders.whyUnwatchable(source);
      if (obstacle === undefined) watched.push({ project, volume, path: source.path });
      else warnings.push(`only up and compose restart deliver the edits of ${source.path}, because ${obstacle}`);
    }
    const record = async (): Promise<void> => {
      const changed = binds.flatMap(({ volume, seed, skipped }) => {
        const path = watched.find((one) => one.volume === volume)?.path;
        const folder = path === undefined ? undefined : folders?.folderOf(path);
        const home = { ...(folder && { folder }), deployed: seed, seen: skipped ?? seed };
        const isSame = sameValue(bindHomes.get(peer.state(), volume), home) && presentSeed(peer.state(), seed) === seed;
        return isSame ? [] : { volume, home };
      });
      if (changed.length > 0)
        await commitAndApply(api, `stack ${project}`, recordHomes.create(metaOf(api), { binds: changed }));
    };
    await (folders?.register(watched, record) ?? record());
    return warnings;
  }

  async function flush({ step, taskId, index }: FlushRequest): Promise<FlushAnswer> {
    const api = await started.promise;
    await untilApplied(api, index);
    const { spec } = peer.state().tasks.get(taskId) ?? {};
    const binds = spec === undefined ? new Map<string, string>() : copiedBinds(spec);
    const problems = await (step === 'home' ? (await opening)?.flush([...binds.keys()]) : replicas.flush(taskId));
    const isEdited = binds.values().some((seed) => hasEdits(peer.state(), seed));
    return { problems: problems ?? [], index: peer.state().applied, isEdited };
  }

  /** Asks the machines that are alive. Nobody can save an edit on the others, or run a command there. */
  function ask(nodes: readonly NodeId[], request: FlushRequest, signal: AbortSignal): Promise<FlushAnswer[]> {
    const askOne = async (node: NodeId): Promise<FlushAnswer> => {
      const options = { payload: encodeCbor(request), timeoutMs: FLUSH_MS, signal };
      const answer = await (node === peer.self
        ? Promise.race([flush(request), delay(FLUSH_MS, undefined, { ref: false })])
        : tryAsk(transport, node, METHOD_FLUSH, checkAnswer, options));
      const problem = `${nodeName(peer, node)} has not confirmed that the edits of its binds are delivered`;
      return answer ?? { problems: [problem], index: 0, isEdited: true };
    };
    const alive = [...new Set(nodes)].filter(
      (node) => node === peer.self || peer.members().get(node)?.status === 'alive',
    );
    return Promise.all(alive.map(askOne));
  }

  return {
    routes: (app, api) => {
      app.put(
        '/mounts/projects/:project/homes',
        route('operator', 'Record where read-only binds are deployed from', HomesView, {
          description: 'The peer watches a source only if it runs as root, and the request comes through its socket.',
          params: Type.Object({ project: Type.String({ pattern: NAME_PATTERN }) }),
          body: HomesRequest,
        }),
        async (request) => ({
          warnings: await recordDeployment(
            api,
            request.params.project,
            request.body.binds,
            deps.isLocalRequest(request),
          ),
        }),
      );
    },
    onRequest: (method, payload) =>
      method === METHOD_FLUSH
        ? Promise.try(() => flush(readMessage(payload, checkRequest, method, LIMITS.rpcFrameBytes))).then(encodeCbor)
        : undefined,
    beforeCommand: async ({ id: taskId, spec, slots }, signal) => {
      const binds = copiedBinds(spec);
      const nodes = [...binds.keys()].flatMap((volume) => bindHomes.get(peer.state(), volume)?.folder?.node ?? []);
      const answers = await ask(nodes, { step: 'home', taskId, index: 0 }, signal);
      if (answers.some(({ isEdited }) => isEdited) || binds.values().some((seed) => hasEdits(peer.state(), seed))) {
        const index = Math.max(peer.state().applied, ...answers.map((one) => one.index));
        const machines = slots.flatMap(({ state }) => (state.kind === 'assigned' ? state.node : []));
        answers.push(...(await ask(machines, { step: 'replicas', taskId, index }, signal)));
      }
      return answers.flatMap(({ problems }) => problems.map((problem) => `${problem}; ${REMEDY}`));
    },
    pickUp: async (binds) => {
      if (!mayWatch || !clusterSupports(peer.state(), EDITS_VERSION)) return;
      for (const bind of binds)
        if (bindHomes.get(peer.state(), bind.volume) === undefined && readersOf(peer.state(), bind.volume).length > 0)
          await (await openHomes()).pickUp(bind);
    },
    checks: [
      {
        kind: ORIGINAL_FAULTS.edits,
        everyMs: CHECK_MS,
        raiseAfterMs: 0,
        run: () => {
          const [first, ...others] = [...(homes?.problems() ?? []), ...replicas.problems()];
          if (first === undefined) return 'healthy';
          const more = others.length > 0 ? ` (and ${others.length} more)` : '';
          return { affects: [], cause: first.slice(0, FAULT_LIMITS.textLength - more.length) + more, remedy: REMEDY };
        },
      },
    ],
    start: (api) => {
      started.resolve(api);
      unsubscribe = notices.subscribe((notice) => {
        const isRelevant =
          notice.type === 'replicas-changed' ||
          (notice.type === 'records-changed' &&
            (notice.keys === 'all' || notice.keys.some((key) => RELEVANT.test(key))));
        if (isRelevant && (opening !== undefined || bindHomes.all(peer.state()).size > 0))
          timer ??= setImmediate(reconcile);
      });
      if (mayWatch && existsSync(join(dataDir, HOMES_FILE)))
        openHomes().catch((error: unknown) =>
          ctx.log.error({ error: String(error) }, 'edits of binds are not delivered'),
        );
    },
    stop: async () => {
      unsubscribe?.();
      clearImmediate(timer);
      replicas.close();
      await (await opening?.catch(() => undefined))?.close();
    },
  };
}
