import { join } from 'node:path';
import { makeDurable } from './durable.ts';
import { type StoreHost, THIS_MACHINE } from './host.ts';
import { codeOf } from './layout.ts';

// Chunks age by the store's own monotonic time, so that a clock that is set, or was wrong at boot, cannot make a recently used
// chunk look old. This time resumes from the value that the last agent saved, and stands still while no agent runs. A chunk may
// therefore look younger than it is and be kept longer, but never older.

const FILE = 'time';

/** The offset that an agent's threads add to `StoreHost.mono`. Call it once, before any thread opens the store. */
export function steadyTime(dir: string, host: StoreHost = THIS_MACHINE): number {
  const last = lastTime(dir, host);
  const now = last ?? host.wall();
  if (last === undefined) saveTime(dir, host, now);
  return now - host.mono();
}

/** Replaces the host's time of day with the store's time. */
export const withSteadyTime = (host: StoreHost, steadyMs: number | undefined): StoreHost =>
  steadyMs === undefined ? host : { ...host, wall: () => steadyMs + host.mono() };

/** Saves the time for the next agent. If that fails, as on a full disk, the next agent resumes from an earlier time. */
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
