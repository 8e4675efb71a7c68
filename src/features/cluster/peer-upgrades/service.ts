import { RELEASE } from '#adapters/host/own-release.ts';
import type { ChunkId } from '#model/backups.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';
import { latestUpgrade, upgradeFiles, upgradeMachines } from './core.ts';
import { METHOD_FILE } from './model.ts';
import { answerInstallation, upgradeRoutes } from './routes.ts';

export { refuseTrialInOlderCluster } from './older-cluster.ts';

export function createPeerUpgradeService(ctx: FeatureContext, blobs: BlobService): FeatureService {
  const { peer } = ctx.driver;
  const closing = new AbortController();
  const files = () => [...upgradeFiles.all(peer.state()).values()];
  const own = () => upgradeMachines.get(peer.state(), peer.self);
  let turn: Promise<void> | undefined;
  let shownProblem: string | undefined;

  blobs.register({
    // The record outlasts its files, whose chunks are collected after that.
    inUse: () => latestUpgrade(peer.state()) !== undefined || files().length > 0,
    snapshots: async () => ({
      roots: files().map(({ root }) => root as ChunkId),
      storedHere: new Set(
        files().flatMap(({ root, holders }) => (holders.includes(peer.self) ? (root as ChunkId) : [])),
      ),
    }),
    holdersOf: (root) => files().flatMap((file) => (file.root === root ? file.holders : [])),
  });

  function problems(): string[] {
    const upgrade = latestUpgrade(peer.state());
    if (upgrade?.state !== 'stopped' || own()?.state !== 'failed') return [];
    const next = 'upgrade again, or run task-org cluster upgrade --cancel';
    return [`the upgrade to ${upgrade.release.id} stopped here: ${own()?.detail}; ${next}`];
  }

  const isOwnTurn = (): boolean =>
    own()?.state === 'restarting' || (own()?.state === 'preparing' && latestUpgrade(peer.state())?.state === 'running');

  function follow(): void {
    if (problems()[0] !== shownProblem) ctx.onHostChanged();
    [shownProblem] = problems();
    const hasFailedRelease = shownProblem !== undefined && latestUpgrade(peer.state())?.release.id === RELEASE;
    if (turn !== undefined || closing.signal.aborted || !(isOwnTurn() || hasFailedRelease)) return;
    turn = import('./turn.ts')
      .then(({ takeTurn, endIfInstalled }) =>
        isOwnTurn() ? takeTurn(ctx, blobs, isOwnTurn, closing.signal) : endIfInstalled(ctx),
      )
      .catch((error: unknown) => ctx.log.error({ error: String(error) }, 'cannot take part in the upgrade'))
      .finally(() => {
        turn = undefined;
      });
  }

  return {
    problems,
    routes: (app) => upgradeRoutes(app, ctx, blobs),
    onRequest: (method) => answerInstallation(ctx, blobs, method),
    onStream: (_from, method, payload, stream, signal) =>
      method === METHOD_FILE
        ? import('./witness-file.ts').then(({ sendFile }) => sendFile(ctx, blobs, payload, stream, signal))
        : undefined,
    start: () => {
      ctx.notices.subscribe(({ type }) => type === 'records-changed' && follow());
      follow();
    },
    stop: async () => {
      closing.abort();
      await turn;
    },
  };
}
