import { join } from 'node:path';
import { makeDurable } from './durable.ts';
import { type StoreHost, THIS_MACHINE } from './host.ts';
import { codeOf } from './layout.ts';

// How old a chunk is, is told by a time that only goes on: where a clock is set, or was wrong when the machine started, nothing may seem
// old that was wanted a moment ago. It goes on from where the last agent left it, and stands still while there is none. So a chunk may
// seem younger than it is, and is kept for longer; never older.

const FILE = 'time';

/** What all threads of an agent add to `StoreHost.mono`: to be asked for once, before any of them opens the store. */
export function steadyTime(dir: string, host: StoreHost = THIS_MACHINE): number {
  const last = lastTime(dir, host);
  const now = last ?? host.wall();
  if (last === undefined) saveTime(dir, host, now);
  return now - host.mono();
}

/** The machine, with the store's time as its time of day. */
export const withSteadyTime = (host: StoreHost, steadyMs: number | undefined): StoreHost =>
  steadyMs === undefined ? host : { ...host, wall: () => steadyMs + host.mono() };

/** For the next agent. On a full disk it goes on from an earlier time. */
export function saveTime(dir: string, host: StoreHost, nowMs: number): void {
  const [file, next] = [join(dir, FILE), join(dir, `${FILE}.new`)];
  try {
    host.mkdirSync(dir, { recursive: true, mode: 0o700 });
    host.writeFileSync(next, Buffer.from(String(Math.floor(nowMs))), { flag: 'w', mode: 0o600 });
    makeDurable(host, [next], dir);
    host.renameSync(next, file);
    makeDurable(host, [dir], dir);
  } catch (cause) {
    if (codeOf(cause) === '') throw cause;
  }
}

function lastTime(dir: string, host: StoreHost): number | undefined {
  try {
    const ms = Number(host.readFileSync(join(dir, FILE)).toString('latin1'));
    return ms > 0 ? ms : undefined;
  } catch (cause) {
    if (codeOf(cause) === 'ENOENT') return undefined;
    throw cause;
  }
}
