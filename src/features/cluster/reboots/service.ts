import { setTimeout as delay } from 'node:timers/promises';
import { peerName } from '#core/state/peer-name.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { latestReboot, machinesIn, pausesSchedule, rebootSchedule } from './core/records.ts';
import { Machine, type Storage } from './machine.ts';
import { powerRoutes } from './routes.ts';
import { answerShutdown, shutDownCluster } from './shutdown.ts';
import { localSystem } from './system.ts';

const POLL_MS = 500;

export function createRebootService(ctx: FeatureContext, storage: Storage): FeatureService {
  const { state } = ctx.driver.peer;
  const machine = new Machine(ctx, localSystem(ctx), storage);
  let activity: 'idle' | 'following' | 'closed' = 'idle';

  async function follow(): Promise<void> {
    if (activity !== 'idle') return;
    for (activity = 'following'; activity === 'following' && machine.hasWork(); await delay(POLL_MS))
      await machine.step().catch((error: unknown) => ctx.log.debug({ error: String(error) }, 'reboot postponed'));
    if (activity === 'following') activity = 'idle';
  }

  function problemFields() {
    const reboot = latestReboot(state());
    if (reboot?.state === 'running') {
      const [node] = machinesIn(state(), 'rebooting');
      return { rebootProgress: node ? `it is the turn of ${peerName(state(), node)}` : 'waiting for the next machine' };
    }
    if (reboot?.state !== 'stopped') return {};
    const pause = pausesSchedule(state()) && rebootSchedule(state()) ? '; the schedule is paused' : '';
    return { rebootProblem: `the reboot stopped: ${reboot.reason}${pause}` };
  }

  return {
    views: { problemFields },
    routes: (app, api) => powerRoutes(app, api, (timeoutMs) => shutDownCluster(ctx, machine, timeoutMs)),
    onRequest: (method, payload) => answerShutdown(machine, method, payload),
    start: () => {
      ctx.notices.subscribe(({ type }) => type === 'records-changed' && void follow());
      void follow();
    },
    stop: () => {
      activity = 'closed';
    },
  };
}
