import { watchClocks } from '#core/expiry.ts';
import type { LeaderController } from '#core/peer/controllers.ts';
import type { FeatureCore } from '#core/peer/feature.ts';
import { monoMs } from '#model/ids.ts';
import { changeAllowedImages, imageLists } from './core/allowed-images.ts';
import { activeRuns, executors, finishedRuns, pruneRuns, runCommands } from './core/commands.ts';
import { dispatch, expiredRuns } from './core/dispatch.ts';
import { CODE_LIMITS } from './model.ts';

const PRUNE_INTERVAL_MS = 60_000;
const PRUNE_BATCH = 1000;

const retention: LeaderController = {
  name: 'code-retention',
  isActive: (state) => finishedRuns.all(state).size > 0,
  create: () => {
    let wakeAt = monoMs(0);
    const believedAgeMs = watchClocks('any');
    return (ctx, now) => {
      if (now < wakeAt) return { wakeAt };
      const { state, self, wall } = ctx;
      const ids = expiredRuns(state, believedAgeMs(ctx, now) < CODE_LIMITS.retentionMs ? 0 : wall).slice(-PRUNE_BATCH);
      if (ids.length < PRUNE_BATCH) wakeAt = monoMs(now + PRUNE_INTERVAL_MS);
      return { wakeAt, commands: ids.length > 0 ? [pruneRuns.create({ by: self, at: wall }, ids)] : [] };
    };
  },
};

export const codeRunsCore: FeatureCore = {
  records: [activeRuns, finishedRuns, executors, imageLists],
  commands: [...runCommands, changeAllowedImages],
  controllers: [
    { name: 'code-dispatch', isActive: (state) => activeRuns.all(state).size > 0, create: () => dispatch },
    retention,
  ],
};
