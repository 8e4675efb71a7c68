import { Resolver } from 'node:dns/promises';
import type { Failure } from '../core/certificates.ts';
import { publicMachines } from '../core/public-addresses.ts';
import { settingsOf } from '../model.ts';
import { plainText } from './key-pair.ts';

const RETRY = 'then run task-org domain retry';

/** A problem document (RFC 8555, section 6.7). */
export interface Problem {
  readonly type?: unknown;
  readonly detail?: unknown;
}

export const isProblem = (problem: Problem | undefined, type: string): boolean =>
  problem?.type === `urn:ietf:params:acme:error:${type}`;
const detailOf = ({ detail, type }: Problem): string => plainText(detail ?? type ?? 'no reason given', 400);

export class OrderFailure extends Error {
  readonly kind: Failure['kind'];
  /** The order cannot be finished, so the next attempt places another. */
  endsOrder = false;
  /** Of the CA's answer. */
  status: number | undefined;

  constructor(kind: Failure['kind'], message: string) {
    super(plainText(message, 1024));
    this.kind = kind;
  }
}

export const refusal = (problem: Problem): OrderFailure =>
  new OrderFailure(
    'ca-refused',
    `the CA refused: ${detailOf(problem)}; ${isProblem(problem, 'rateLimited') ? 'wait until its limit has passed' : `correct that, ${RETRY}`}`,
  );

export function unreachable(
  acmeUrl: string,
  { code, message }: { code?: string | undefined; message: string },
): OrderFailure {
  const isUntrusted = /SELF_SIGNED|UNABLE_TO_(GET_ISSUER|VERIFY)/.test(code ?? '');
  return new OrderFailure(
    'ca-unreachable',
    isUntrusted
      ? `the TLS certificate of the CA at ${acmeUrl} has an unknown root; give it with task-org domain configure --acme-root`
      : `the CA at ${acmeUrl} cannot be reached (${plainText(message || code, 200)}); check the master's connection and task-org domain configure --acme-url`,
  );
}

/** Undefined if DNS does not answer. */
export type Lookup = (name: string) => Promise<string[] | undefined>;

export async function lookUp(name: string, resolver = new Resolver({ timeout: 2000, tries: 2 })): ReturnType<Lookup> {
  const answers = await Promise.allSettled([resolver.resolve4(name), resolver.resolve6(name)]);
  const found = answers.flatMap((one) => (one.status === 'fulfilled' ? one.value : []));
  const isCertain = answers.every(
    (one) => one.status === 'fulfilled' || ['ENOTFOUND', 'ENODATA'].includes(one.reason.code),
  );
  return found.length > 0 || isCertain ? found.sort() : undefined;
}

type Cluster = Parameters<typeof publicMachines>[0];

const clusterAddresses = ({ state, facts }: Cluster): (string | undefined)[] => [
  settingsOf(state).address?.split('/')[0],
  ...publicMachines({ state, facts }).flatMap(({ addresses }) => addresses),
  ...[...state.peers].flatMap(([id, peer]) => (facts.get(id) ?? peer).addresses.map((one) => one.split('/')[2])),
];

/** Why the CA could not validate the name. `addresses` are those that the name has here. */
export function validationFailure(
  cluster: Cluster,
  name: string,
  problem: Problem,
  addresses: readonly string[] | undefined,
): OrderFailure {
  const said = `The CA said: ${detailOf(problem).replace(/\/\.well-known\/acme-challenge\/[\w-]+/g, '/...')}`;
  if (isProblem(problem, 'caa')) return refusal(problem);
  if (addresses?.length === 0 || isProblem(problem, 'dns'))
    return new OrderFailure(
      'no-address',
      `${name} has no address in public DNS; add an A or AAAA record for a machine, ${RETRY}. ${said}`,
    );
  const own = clusterAddresses(cluster);
  const foreign = addresses?.filter((address) => !own.includes(address)).slice(0, 4) ?? [];
  if (foreign.length > 0)
    return new OrderFailure(
      'points-elsewhere',
      `${name} points to ${foreign.join(', ')}, which is no machine of this cluster; correct its DNS records, or let the router at that address forward port 80, ${RETRY}. ${said}`,
    );
  return isProblem(problem, 'connection')
    ? new OrderFailure(
        'port-closed',
        `the CA cannot connect to port 80 of ${name}; open that port to the internet, ${RETRY}. ${said}`,
      )
    : refusal(problem);
}
