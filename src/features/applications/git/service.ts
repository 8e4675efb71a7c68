import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { Type } from 'typebox';
import { isMasterWithKey } from '#services/master-with-key.ts';
import { encodeCbor } from '#model/cbor.ts';
import { ignoreEnoent } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import type { ApiContext } from '#services/api/context.ts';
import { nodeName } from '#services/api/views.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';
import { describeCommit } from '#features/applications/stack-updates/core.ts';
import type { StackLookups } from '#features/cluster/api-access/service.ts';
import { isUnderDocker, type VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { gitProblems, viewLink } from './core/views.ts';
import { CLONES_DIRECTORY, fetchStates, links, repositories } from './model.ts';
import { grantRoutes } from './service/access.ts';
import type { Follower } from './service/follower.ts';
import { gitRoutes } from './service/routes.ts';

const TICK_MS = 1000;
const METHOD_UNDER_DOCKER = 'git.under-docker';
const ASK_MS = 20_000;
const checkAnswer = checker(Type.Boolean());

export function createGitService(ctx: FeatureContext, volumes: VolumeTransfers, lookups: StackLookups): FeatureService {
  const { peer } = ctx.driver;
  const paths = { socket: join(ctx.dataDir, 'api.sock'), clones: join(ctx.dataDir, CLONES_DIRECTORY) };
  const followers = new Map<string, Follower>();
  let timer: NodeJS.Timeout | undefined;
  let isStopped = false;
  /** The repositories for which this machine may have a clone. Undefined before the first look at the disk. */
  let cloned: string | undefined;

  /** A machine that does not answer counts as not having the project, since it cannot be running it for anybody. */
  async function findUnderDocker(stack: string): Promise<string[]> {
    const options = { timeoutMs: ASK_MS, payload: Buffer.from(stack) };
    const ask = async (node: NodeId): Promise<string[]> => {
      const answer =
        node === peer.self
          ? isUnderDocker(stack).catch(() => false)
          : tryAsk(ctx.transport, node, METHOD_UNDER_DOCKER, checkAnswer, options);
      return (await answer) ? [nodeName(peer, node)] : [];
    };
    return (await Promise.all([peer.self, ...ctx.transport.connected()].map(ask))).flat().sort();
  }

  /** A clone has the deploy key, so it goes with its repository. */
  async function removeClones(names: readonly string[]): Promise<void> {
    if (cloned === names.join()) return;
    for (const name of (await readdir(paths.clones).catch(ignoreEnoent)) ?? [])
      if (!names.includes(name)) await rm(join(paths.clones, name), { recursive: true, force: true });
    cloned = names.join();
  }

  async function tick(api: ApiContext): Promise<void> {
    const names = [...repositories.all(peer.state()).keys()];
    const followed = isMasterWithKey(api) ? names : [];
    for (const [name, follower] of followers)
      if (!followed.includes(name) && followers.delete(name)) await follower.stop();
    await removeClones(names);
    if (followed.length === 0) return;
    const loaded = await import('./service/follower.ts');
    for (const name of isStopped ? [] : followed) {
      const follower =
        followers.get(name) ?? new loaded.Follower(name, { api, volumes, lookups, findUnderDocker }, paths);
      followers.set(name, follower);
      follower.tick();
    }
  }

  /** Ticks while there is a repository, because a change of master does not change the records. */
  function schedule(api: ApiContext, afterMs: number): void {
    timer = setTimeout(async () => {
      await tick(api).catch((error: unknown) =>
        ctx.log.warn({ error: String(error) }, 'repositories are not followed'),
      );
      timer = undefined;
      if (!isStopped && (repositories.all(peer.state()).size > 0 || cloned)) schedule(api, TICK_MS);
    }, afterMs).unref();
  }

  return {
    routes: (app, api) => {
      gitRoutes(app, api);
      grantRoutes(app, api, lookups);
    },
    onRequest: (method, payload) =>
      method === METHOD_UNDER_DOCKER ? isUnderDocker(Buffer.from(payload).toString()).then(encodeCbor) : undefined,
    views: {
      problemFields: () => {
        const found = gitProblems(peer.state(), ctx.clock.wall()).map(({ name, problem, next }) => ({
          name,
          problem,
          next,
        }));
        return found.length > 0 ? { gitProblems: found } : {};
      },
      whyFields: ({ spec: { stack = '' } }) => {
        const link = links.get(peer.state(), stack);
        if (link === undefined) return {};
        const runs = link.deployed ? `has ${describeCommit(link.deployed.commit)}` : 'has no commit yet';
        const { detail } = viewLink(peer.state(), stack, link);
        return { git: [`its stack ${runs} from ${link.repository}`, ...(detail ? [detail] : [])] };
      },
    },
    start: (api) => {
      ctx.notices.subscribe(({ type }) => {
        if (type !== 'records-changed' || isStopped || repositories.all(peer.state()).size === 0) return;
        if (timer === undefined) schedule(api, 0);
        // An announced commit does not wait for the next tick.
        for (const [name, follower] of isMasterWithKey(api) ? followers : []) {
          const { requested = 0, served = 0 } = fetchStates.get(peer.state(), name) ?? {};
          if (requested > served) follower.tick();
        }
      });
      schedule(api, TICK_MS);
    },
    stop: async () => {
      isStopped = true;
      clearTimeout(timer);
      await Promise.all([...followers.values()].map((follower) => follower.stop()));
    },
  };
}
