import { hasEnded, type TaskRecord } from '#model/records.ts';

// Which tasks of a stack `start` and `restart` act on, and in which order.

type Bind = { readonly volume: string; readonly seed: string };

export interface StartOrder {
  readonly verb: 'start' | 'restart';
  readonly noDeps?: boolean | undefined;
  readonly binds?: readonly Bind[] | undefined;
}

export interface StartStep {
  readonly task: TaskRecord;
  readonly restart: boolean;
  /** Those of its volumes that get new project files. */
  readonly seeds: Bind[];
}

const needs = ({ spec }: TaskRecord, other: TaskRecord): boolean =>
  spec.group === other.spec.name || spec.dependsOn?.some(({ task }) => task === other.spec.name) === true;

/** Dependents first. Tasks in a cycle share a wave. */
export function stopWaves(tasks: readonly TaskRecord[]): (readonly TaskRecord[])[] {
  const free = tasks.filter((task) => !tasks.some((other) => needs(other, task)));
  return free.length === 0 ? [tasks] : [free, ...stopWaves(tasks.filter((task) => !free.includes(task)))];
}

/** For tasks that are started again afterwards: one that has ended would run a second time, so it is left out. */
export const stopWavesKeepingEnded = (tasks: readonly TaskRecord[]): (readonly TaskRecord[])[] =>
  stopWaves(tasks.filter((task) => task.desired === 'stopped' || !hasEnded(task)));

const hasExited = (task: TaskRecord): boolean => task.slots.length > 0 && hasEnded(task);

export const isStopped = (task: TaskRecord): boolean => task.desired === 'stopped' || hasExited(task);

/** The task that holds a group's volumes, and is no service itself. */
export const isHolder = (all: readonly TaskRecord[], { spec }: TaskRecord): boolean =>
  spec.service === undefined && all.some((other) => other.spec.group === spec.name);

/** `all`: the stack's tasks. `binds` in the result: what the containers that start will mount, before any change. */
export function planStart(
  all: readonly TaskRecord[],
  chosen: readonly TaskRecord[],
  { verb, noDeps = false, binds = [] }: StartOrder,
): { readonly steps: StartStep[]; readonly binds: Bind[]; readonly warnings: string[] } {
  // Both sets grow while they are walked.
  const restarted = new Set(chosen.filter((task) => !isHolder(all, task) && (verb === 'restart' || hasExited(task))));
  if (verb === 'restart' && !noDeps)
    for (const { spec } of restarted)
      for (const other of all)
        if (
          other.desired === 'running' &&
          other.spec.dependsOn?.some(({ task, restart }) => restart && task === spec.name)
        )
          restarted.add(other);
  const started = new Set([...chosen, ...restarted]);
  for (const task of started)
    for (const other of all) {
      // As in Docker, `restart` leaves stopped dependencies alone.
      const isNeeded = verb === 'start' ? needs(task, other) : task.spec.group === other.spec.name;
      if (other.desired === 'stopped' && isNeeded) started.add(other);
    }

  const starting = [...started].filter((task) => restarted.has(task) || task.desired === 'stopped');
  const mounted = starting.flatMap((task) => bindsOf(all, task));
  const seeds = new Map<TaskRecord, Bind[]>();
  const warnings: string[] = [];
  for (const [holder, owned] of Map.groupBy(mounted, (one) => one.holder)) {
    const edited = binds.filter(({ volume, seed }) => owned.some((one) => one.volume === volume && one.seed !== seed));
    if (edited.length === 0) continue;
    // Files are delivered only while nothing writes to the volume.
    const others = all.filter(
      (task) =>
        (task.spec.group === holder.spec.name || (task === holder && !isHolder(all, task))) &&
        !isStopped(task) &&
        !starting.includes(task),
    );
    const names = others.map(({ spec }) => spec.service ?? spec.name).join(', ');
    if (others.length > 0 && verb === 'start') {
      warnings.push(`an edited bind is not delivered while ${names} runs; task-org compose restart delivers it`);
      continue;
    }
    if (others.length > 0) warnings.push(`${names} restarts too, because an edited bind belongs to its group`);
    seeds.set(holder, edited);
    for (const task of [holder, ...others]) for (const set of [started, restarted]) set.add(task);
  }
  const steps = stopWaves([...started])
    .flat()
    .reverse()
    .map((task) => ({ task, restart: restarted.has(task), seeds: seeds.get(task) ?? [] }));
  return { steps, binds: mounted.map(({ volume, seed }) => ({ volume, seed })), warnings };
}

/** The seed of a bind that a group shares is in the spec of the group's owner. */
function bindsOf(all: readonly TaskRecord[], task: TaskRecord): (Bind & { readonly holder: TaskRecord })[] {
  const owner = all.find(({ spec }) => spec.name === task.spec.group);
  return task.spec.volumes.flatMap(({ name: volume, seed: own }) => {
    const holder = own === undefined ? owner : task;
    const seed = holder?.spec.volumes.find(({ name }) => name === volume)?.seed;
    return holder === undefined || seed === undefined ? [] : { volume, seed, holder };
  });
}
