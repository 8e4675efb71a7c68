import type { Place } from './project.ts';
import { commandOf, type Situation, type Step } from './steps.ts';

// What was seen of one side after a step, and what the oracle remembers of earlier steps. Pure.

/** A service's answer to a client that saved `token` in each of its places. */
export interface Visit {
  readonly token: string;
  /** The image's tag and the edited variable. */
  readonly version: string;
  /** Where the write was flushed. */
  readonly saved: readonly Place[];
  readonly records: Readonly<Partial<Record<Place, readonly string[]>>>;
  /** Names and contents in `/config`. */
  readonly files: string;
}

/** `itself`: the service saw the client's own address. */
export type Answer = 'closed' | 'itself' | 'another address';

export interface Reach {
  readonly client: string;
  readonly service: string;
  readonly port: 'published' | 'unpublished';
  /** One for each address that the client tried. */
  readonly answers: readonly Answer[];
}

export interface Call {
  readonly service: string;
  /** New at each start of a container. */
  readonly instance: string;
}

export interface Observation {
  /** By id, for the services that answer. */
  readonly visits: Readonly<Record<string, Visit>>;
  readonly reach: readonly Reach[];
  /** All of the project's calls so far, in the order of their arrival. */
  readonly calls: readonly Call[];
  /** By id: the records that the host sees in the service's writable bind. Undefined while the host is off. */
  readonly folder: Readonly<Record<string, readonly string[]>> | undefined;
}

export interface Sides<T> {
  readonly docker: T;
  readonly ours: T;
}

/** A step that has been taken. */
export interface Outcome {
  readonly step: Step;
  /** After the step. */
  readonly situation: Situation;
  /** Undefined for a fault, and for a refused command, which Docker does not get. */
  readonly exitCodes?: Sides<number>;
  /** The services that ran on the machine of ours that was hit. */
  readonly hit?: readonly string[];
  /** By id: what that machine still acknowledged after it was cut off. */
  readonly lateVisits?: Readonly<Record<string, Visit>>;
}

/** A write that ours has acknowledged. */
export interface Write {
  readonly token: string;
  readonly place: Place;
  /** Docker's write of the same step, or its last one if its service was down. Ours owes the write while Docker has that one. */
  readonly dockerToken: string | undefined;
  readonly service: string;
}

export interface History {
  readonly writes: readonly Write[];
  /** By id: what Docker showed when the service last answered there. */
  readonly dockerVisits: Readonly<Record<string, Visit>>;
  readonly dockerReach: readonly Reach[];
  /** The services that answered in ours after the previous step. */
  readonly running: readonly string[];
  /** They ran when Docker's machine went down. Since then Docker has not started them, and nothing has ended them. */
  readonly survivors: readonly string[];
  /** The owner has stopped them. */
  readonly stopped: readonly string[];
  /** No `up`, `restart` or `start` has brought them the last edit of `./config`. */
  readonly undelivered: readonly string[];
}

export const NO_HISTORY: History = {
  writes: [],
  dockerVisits: {},
  dockerReach: [],
  running: [],
  survivors: [],
  stopped: [],
  undelivered: [],
};

export const isSameProbe = (one: Reach, other: Reach): boolean =>
  one.client === other.client && one.service === other.service && one.port === other.port;
const without = (ids: readonly string[], gone: readonly string[]): string[] => ids.filter((id) => !gone.includes(id));

function writesOf(visits: Readonly<Record<string, Visit>>, { dockerVisits }: History): Write[] {
  return Object.entries(visits).flatMap(([service, { token, saved }]) =>
    saved.map((place) => ({ token, place, service, dockerToken: dockerVisits[service]?.token })),
  );
}

/** Adds what a step changes by its nature. */
export function withStep(
  history: History,
  { step, situation, exitCodes, hit = [], lateVisits = {} }: Outcome,
): History {
  const { running, survivors, stopped, undelivered } = history;
  const all = situation.project.services.map(({ id }) => id);
  const named = step.service === undefined ? all : [step.service];
  const delivered = (ids: readonly string[]): readonly string[] => (exitCodes?.ours === 0 ? ids : []);
  switch (step.kind) {
    case 'reboot':
      return { ...history, survivors: running };
    case 'power-cut':
    case 'partition': {
      // Files outside volumes stay on the machine that was hit.
      const writes = [...history.writes, ...writesOf(lateVisits, history)].filter(
        ({ place, service }) => place !== 'own' || !hit.includes(service),
      );
      return { ...history, writes, survivors: step.kind === 'power-cut' ? running : survivors };
    }
    case 'reload':
      return { ...history, undelivered: all };
    case 'crash': {
      // Its own policy starts it again.
      const restarts = situation.project.services.some(
        ({ id, restart }) => named.includes(id) && restart !== undefined,
      );
      return restarts ? history : { ...history, survivors: without(survivors, named) };
    }
    case 'stop':
      return { ...history, survivors: without(survivors, named), stopped: named };
    case 'restart':
      return { ...history, undelivered: without(undelivered, delivered(named)) };
    case 'start':
      return { ...history, stopped: [], undelivered: without(undelivered, delivered(stopped)) };
    case 'down':
    case 'down-volumes':
      return { ...history, survivors: [] };
    default: {
      if (exitCodes === undefined) return history;
      const isUp = commandOf(step, situation.project)?.[0] === 'up';
      return { ...history, stopped: [], undelivered: without(undelivered, delivered(isUp ? all : [])) };
    }
  }
}

/** Adds what Docker shows. For a service that is down there, what it showed last stays. */
export function withDocker(history: History, { visits, reach }: Observation): History {
  const earlier = history.dockerReach.filter((old) => !reach.some((one) => isSameProbe(one, old)));
  return {
    ...history,
    dockerVisits: { ...history.dockerVisits, ...visits },
    dockerReach: [...earlier, ...reach],
    survivors: without(history.survivors, Object.keys(visits)),
  };
}

/** Adds what ours has acknowledged, once the step is judged. */
export function withOurs(history: History, { visits }: Observation): History {
  return { ...history, writes: [...history.writes, ...writesOf(visits, history)], running: Object.keys(visits) };
}
