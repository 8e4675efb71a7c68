import { expect, onTestFinished, test, vi } from 'vitest';
import { AgentWatch } from '#boot/agent-watch.ts';
import { SILENT_LOG } from '#ports/log.ts';

test.for([
  { agent: 'has started, or sleeps', busyUntilS: 0, killedAtS: 35 },
  { agent: 'starts for two minutes and then sleeps', busyUntilS: 120, killedAtS: 120 },
  { agent: 'is busy with its start for ever', busyUntilS: Number.POSITIVE_INFINITY, killedAtS: 305 },
])('a silent agent that $agent is killed after $killedAtS s', ({ busyUntilS, killedAtS }) => {
  vi.useFakeTimers({ now: 0 });
  onTestFinished(() => void vi.useRealTimers());
  const kill = vi.fn();
  const watch = new AgentWatch(30_000, {
    spoke: () => true,
    isBusyStarting: () => Date.now() < busyUntilS * 1000,
    ping: () => {},
    kill,
    log: SILENT_LOG,
  });
  vi.advanceTimersByTime(killedAtS * 1000 - 1);
  expect(kill).not.toHaveBeenCalled();
  vi.advanceTimersByTime(1);
  expect(kill).toHaveBeenCalledOnce();
  watch.close();
});
