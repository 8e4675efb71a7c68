import { expect, test } from 'vitest';
import type { PeerEvent } from '../../src/core/peer/types.ts';
import { watchPaths } from '../../src/driver/path-watch.ts';
import { monoMs, nodeId, wallMs } from '../../src/model/ids.ts';
import type { Clock } from '../../src/ports/clock.ts';
import type { PeerPath } from '../../src/ports/transport.ts';

test('a relayed path is checked again until it is direct, by one timer', () => {
  const [peer, relay] = [nodeId('peer'), nodeId('relay')];
  const timers = new Set<(lateMs: number) => void>();
  const clock: Clock = {
    mono: () => monoMs(0),
    wall: () => wallMs(0),
    at: (_at, callback) => {
      timers.add(callback);
      return () => void timers.delete(callback);
    },
  };
  let path: PeerPath = { kind: 'relayed', relay };
  const events: PeerEvent[] = [];
  const report = watchPaths({ pathOf: () => path }, clock, (event) => void events.push(event));
  report(peer);
  report(peer);
  expect([events.at(-1), timers.size]).toEqual([{ type: 'path', peer, relay }, 1]);
  path = { kind: 'direct', remoteHost: '192.0.2.1', localHost: '192.0.2.2', isOutbound: true };
  [...timers][0]?.(0);
  expect([events.at(-1), timers.size]).toEqual([{ type: 'path', peer, relay: undefined }, 0]);
});
