import { open, readFile, rename, rm } from 'node:fs/promises';
import { hostname } from 'node:os';
import { join } from 'node:path';
import { isRunning, nameProcess, type ProcessName } from '../../adapters/process/process-file.ts';
import { bootId } from '../../adapters/process/proc-fs.ts';
import { TaskOrgError } from '../../model/errors.ts';

/** To take the place of a dead one. */
const ATTEMPTS = 3;

/** One export at a time into a directory, also where machines share it. Returns the release. Throws busy. */
export async function lockExport(dir: string): Promise<() => Promise<void>> {
  const path = join(dir, 'exporting');
  const own = { host: hostname(), ...nameProcess(process.pid), boot: bootId() };
  for (let attempt = 1; ; attempt++) {
    try {
      const file = await open(path, 'wx', 0o600);
      const release = (): Promise<void> => rm(path, { force: true });
      // A full disk takes the name of a file, and nothing into it.
      await file
        .writeFile(JSON.stringify(own))
        .finally(() => file.close())
        .catch(async (cause: unknown) => {
          await release();
          throw cause;
        });
      return release;
    } catch (cause) {
      if ((cause as NodeJS.ErrnoException).code !== 'EEXIST') throw cause;
    }
    const holder = await readHolder(path);
    const isDead = holder !== undefined && holder.host === own.host && !isRunning(holder);
    if (!isDead || attempt === ATTEMPTS)
      throw new TaskOrgError('busy', `another export is under way into ${dir}, ${wordsFor(holder)}`, {
        retryable: true,
        hint: `wait for it; if it has died there, remove ${path}`,
      });
    await putAside(path, holder);
  }
}

/** Of several that find the same dead lock one moves it; what it moved is looked at again, lest it was new. */
async function putAside(path: string, dead: Holder): Promise<void> {
  const aside = `${path}.${process.pid}`;
  await rename(path, aside).catch(() => {});
  const moved = await readHolder(aside);
  if (moved === undefined || (moved.pid === dead.pid && moved.startTicks === dead.startTicks))
    await rm(aside, { force: true });
  else await rename(aside, path);
}

type Holder = ProcessName & { readonly host: string };

const wordsFor = (holder: Holder | undefined): string =>
  holder === undefined ? 'begun just now' : `by process ${holder.pid} on ${holder.host}`;

async function readHolder(path: string): Promise<Holder | undefined> {
  try {
    const { host, pid, startTicks, boot } = JSON.parse(await readFile(path, 'utf8')) as Partial<Holder>;
    return typeof host === 'string' && Number.isInteger(pid) && Number.isInteger(startTicks)
      ? { host, pid: pid as number, startTicks: startTicks as number, ...(boot ? { boot } : {}) }
      : undefined;
  } catch {
    return undefined;
  }
}
