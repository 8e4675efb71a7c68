import { randomUUID } from 'node:crypto';
import { chmod, mkdir, rename, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { readTimeZone } from '#adapters/host/time-zone.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';
import type { Bind } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { ZONE_FILES } from '#model/time-zone.ts';
import { machineSites, originKey, origins } from '#features/network/service-network/core.ts';

// A bind of `/etc/localtime` or `/etc/timezone` shows the file of the machine where the task was deployed, wherever it runs. Otherwise
// a failover would shift its schedules and timestamps.

interface Machine {
  readonly state: ClusterState;
  readonly self: NodeId;
  readonly dataDir: string;
  readonly etc?: string;
}

/** A test stack has the zone of its real stack, and a task without ports has no origin. */
function homeOf(state: ClusterState, { name, stack, copyOf }: TaskSpec): NodeId | undefined {
  const real = copyOf?.stack ?? stack;
  const origin = origins.get(state, originKey({ name, ...(real !== undefined && { stack: real }) }));
  return origin?.node ?? taskNamed(state, name)?.submittedBy;
}

/** A running container keeps the file that it has mounted. */
async function writeZoneFile(dir: string, name: string, content: string): Promise<string> {
  await mkdir(dir, { recursive: true });
  const temporary = join(dir, randomUUID());
  await writeFile(temporary, content, 'base64');
  await chmod(temporary, 0o644);
  await rename(temporary, join(dir, name));
  return join(dir, name);
}

/** `resolved` is `given` as this machine would mount it. Returns that with the home machine's zone files, where they differ. */
export async function withHomeTimeZone(machine: Machine, given: TaskSpec, resolved: TaskSpec): Promise<TaskSpec> {
  const { state, self, dataDir, etc } = machine;
  const bindsOf = (name: string): Bind[] => given.binds?.filter(({ source }) => source === `/etc/${name}`) ?? [];
  const names = ZONE_FILES.filter((name) => bindsOf(name).length > 0);
  const home = names.length === 0 || given.mode === 'global' ? undefined : homeOf(state, given);
  const wanted = home === undefined || home === self ? undefined : machineSites.get(state, home)?.timeZone;
  if (wanted === undefined) return resolved;
  const own = await readTimeZone(etc);
  let binds = resolved.binds ?? [];
  for (const name of names.filter((one) => wanted[one] !== own[one])) {
    binds = binds.filter(({ target }) => !bindsOf(name).some((bind) => bind.target === target));
    const content = wanted[name];
    // The image's own file then stays in place, as it does at home.
    if (content === undefined) continue;
    for (const bind of bindsOf(name)) {
      const dir = join(dataDir, 'time-zones', `${home}${bind.readOnly ? '' : '-writable'}`);
      binds.push({ ...bind, source: await writeZoneFile(dir, name, content) });
    }
  }
  return { ...resolved, binds };
}
