import type { Loss } from '#core/master/what-if.ts';
import type { Dependency, Server } from '#model/dependencies.ts';
import { registryOf } from '#model/image-reference.ts';
import { serverOf, shareName } from '#model/shares.ts';
import { networkMode } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';

// Finds what a failover needs from tasks that cannot run before that failover.

const DNS_PORT = 53;
const SHARE_PORTS = { nfs: 2049, cifs: 445 };

export interface Surroundings {
  readonly specs: readonly TaskSpec[];
  readonly dependencies: readonly Dependency[];
  /** The last known addresses of a name, or the address itself. */
  readonly addressesOf: (host: string) => readonly string[];
  readonly isMachineAddress: (address: string) => boolean;
  /** The machine that would run it has yet to get its image. */
  readonly lacksImage: (loss: Loss) => boolean;
  /** This machine reaches another member through a tunnel device. */
  readonly isTunnelled: boolean;
  /** The task is frozen while there is no majority. */
  readonly needsMajority: (spec: TaskSpec) => boolean;
}

export interface Circle {
  readonly task: string;
  readonly problem: string;
}

export const servesNames = ({ ports }: TaskSpec): boolean => ports.some(({ container }) => container === DNS_PORT);

function serves(spec: TaskSpec, { host, port }: Server, around: Surroundings): boolean {
  if (spec.domains?.some(({ name }) => name === host) && (port === 80 || port === 443)) return true;
  const addresses = around.addressesOf(host);
  if (addresses.includes(spec.address?.split('/')[0] ?? '')) return true;
  return (
    spec.ports.some((one) => one.host === port) && (host === 'localhost' || addresses.some(around.isMachineAddress))
  );
}

/** The tasks that must run before this one can start, each with what it provides. */
function needsOf(loss: Loss, around: Surroundings): (readonly [task: string, what: string])[] {
  const { image, shares = [], runtime } = loss.task.spec;
  const servers = (server: Server, what: string) =>
    around.specs.filter((spec) => serves(spec, server, around)).map(({ name }) => [name, what] as const);
  const ofShares = shares.flatMap((share) =>
    servers(
      { host: serverOf(share), port: share.type === 'cifs' ? SHARE_PORTS.cifs : SHARE_PORTS.nfs },
      `the share ${shareName(share)}`,
    ),
  );
  if (runtime !== 'docker' || !around.lacksImage(loss)) return ofShares;
  const [, host = '', port = '443'] = /^\[?(.*?)\]?(?::(\d+))?$/.exec(registryOf(image)) ?? [];
  // The engine resolves the registry's name by itself. With a second name server, it does without the first.
  const resolvers = around.specs.filter(servesNames);
  const needsResolver = resolvers.length === 1 && around.addressesOf(host)[0] !== host && host !== 'localhost';
  return [
    ...ofShares,
    ...servers({ host, port: Number(port) }, `the image ${image}`),
    ...(needsResolver ? resolvers : []).map(
      ({ name }) => [name, `the address of ${host}, for the image ${image},`] as const,
    ),
  ];
}

function startCircles(losses: readonly Loss[], around: Surroundings): Circle[] {
  const needs = new Map(losses.map((loss) => [loss.task.spec.name, needsOf(loss, around)]));
  const leadsTo = (from: string, to: string): boolean => {
    const reached = new Set([from]);
    for (const task of reached) for (const [next] of needs.get(task) ?? []) reached.add(next);
    return reached.has(to);
  };
  return [...needs].flatMap(([task, all]) =>
    all
      .filter(([server]) => leadsTo(server, task))
      .map(([server, what]) => ({
        task,
        problem: `${task} needs ${what} from ${server === task ? 'itself' : `${server}, which cannot start before ${task}`}`,
      })),
  );
}

const isVpn = (spec: TaskSpec): boolean =>
  networkMode(spec) === 'host' && (spec.privileged === true || spec.capAdd?.includes('NET_ADMIN') === true);

/** `losses` are the replicas of the machine that fails. Without a majority, exclusive tasks that could fail over stop. */
export function findCircles(losses: readonly Loss[], hasMajority: boolean, around: Surroundings): Circle[] {
  const lossOf = ({ name }: TaskSpec): Loss | undefined => losses.find(({ task }) => task.spec.name === name);
  const ofFeatures = around.dependencies.flatMap((needed) =>
    around.specs.flatMap((spec): Circle[] => {
      if (!serves(spec, needed, around)) return [];
      const { name: task } = spec;
      const about = `${needed.what} is served by ${task}`;
      if (needed.neededFor === 'takeover')
        return lossOf(spec) || around.needsMajority(spec)
          ? [
              {
                task,
                problem: `${about}, which stops until the takeover that needs it; use a store outside the cluster`,
              },
            ]
          : [];
      const staysDown = lossOf(spec)?.to === null || (!hasMajority && around.needsMajority(spec));
      return staysDown
        ? [
            {
              task,
              problem: `${about}, which would stay down, so no alert would arrive; add a receiver outside the cluster`,
            },
          ]
        : [];
    }),
  );
  const ofVpns = around.specs
    .filter((spec) => around.isTunnelled && isVpn(spec) && around.needsMajority(spec))
    .map(({ name: task }) => ({
      task,
      problem: `the machines meet through a VPN; if ${task} provides it, a freeze of ${task} cuts them off for good. Constrain it to its machine, make it global, or run it outside the cluster`,
    }));
  return [...ofFeatures, ...startCircles(losses, around), ...ofVpns];
}
