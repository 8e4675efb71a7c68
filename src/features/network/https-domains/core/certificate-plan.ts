import { keyRotations } from '#core/state/key-rotations.ts';
import { digestOf } from '#core/state/stable.ts';
import type { ClusterState } from '#core/state/types.ts';
import { isWithheld } from '#features/network/service-network/core.ts';
import { DEFAULT_ACME_URL, type DomainSettings, MAX_DOMAINS, namesOf, routesOf, settingsOf } from '../model.ts';
import {
  type Certificate,
  certificateFor,
  certificates,
  type Failure,
  issuerKeys,
  type Order,
  orders,
  ownCertificateFor,
  ownCertificates,
} from './certificates.ts';

// What the master has to do about certificates, given the records and the time.

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
/**
 * The master pauses this long after each rejection, and later for a day. Let's Encrypt allows five failed validations of a name
 * in an hour, and eventually pauses a name that fails more than once a day.
 */
const PAUSE_MINUTES = [1, 5, 15, 30, 60, 120, 240, 480, 960];
/** A week is the longest of Let's Encrypt's limits. A faulty header must not stop renewals for good. */
const MAX_RETRY_AFTER_MS = 7 * 24 * HOUR_MS;
const MAX_UNUSED = 2 * MAX_DOMAINS;
export const PRIVATE_NAME = /^[^.]+$|\.(internal|local|localhost|home\.arpa|lan|home|corp)$/;
/** In place of a domain name: the update of the account's contact. */
export const ACCOUNT = '@account';

export type Issuer = 'acme' | 'cluster';

export const acmeUrlOf = (settings: DomainSettings): string => settings.acmeUrl ?? DEFAULT_ACME_URL;
export const contactOf = (settings: DomainSettings): string => `${acmeUrlOf(settings)} ${settings.email ?? ''}`;

export const usesDns = ({ challenge, dnsProvider }: DomainSettings, name: string): boolean =>
  name.startsWith('*') || (challenge === undefined ? dnsProvider !== undefined : challenge === 'dns');

/** Returns the sorted names that no valid certificate of the user's covers. A name that a restore left out gets no ACME order. */
function wantedNames(state: ClusterState, now: number): Map<string, Issuer> {
  const wanted = new Map<string, Issuer>();
  for (const [name, routes] of Map.groupBy(routesOf(state), (route) => route.name))
    if ((ownCertificateFor(state, name)?.notAfter ?? 0) <= now)
      wanted.set(name, routes.find(({ issuer }) => issuer)?.issuer ?? (PRIVATE_NAME.test(name) ? 'cluster' : 'acme'));
  return new Map([...wanted].filter(([name, issuer]) => issuer === 'cluster' || !isWithheld(state, name)));
}

/** `due`: the names to obtain a certificate for now, the most urgent first. `obsolete`: the keys of records to delete. */
export function planCertificates(state: ClusterState, now: number): { due: Map<string, Issuer>; obsolete: string[] } {
  const settings = settingsOf(state);
  const wanted = wantedNames(state, now);
  const needed = [...wanted].filter(([name, issuer]) => {
    const { source, acmeUrl = acmeUrlOf(settings), renewAt = 0 } = certificates.get(state, name) ?? {};
    return source !== issuer || acmeUrl !== acmeUrlOf(settings) || renewAt <= now;
  });
  const { contact = contactOf(settings) } = issuerKeys.get(state, 'account') ?? {};
  if (contact !== contactOf(settings) && [...wanted.values()].includes('acme')) needed.push([ACCOUNT, 'acme']);
  const expiry = (name: string): number => certificates.get(state, name)?.notAfter ?? 0;
  const due = needed
    .filter(([name, issuer]) => issuer === 'cluster' || (orders.get(state, name)?.failure?.retryAt ?? 0) <= now)
    .sort(([a], [b]) => expiry(a) - expiry(b));
  return { due: new Map(due), obsolete: obsoleteRecords(state, new Set(needed.map(([name]) => name)), now) };
}

function obsoleteRecords(state: ClusterState, needed: ReadonlySet<string>, now: number): string[] {
  const names = new Set(namesOf(state));
  const served = new Set([...names].map((name) => certificateFor(state, name, now)));
  const unused = [certificates, ownCertificates].flatMap((table) =>
    [...table.all(state)].flatMap(([id, one]) =>
      served.has(one) ? [] : { key: `${table.prefix}/${id}`, until: one.notAfter, isOwn: one.source === 'own' },
    ),
  );
  // The order of a removed domain stays for a while, so that `down` and `up` neither repeat it nor end its pause.
  const idle = [...orders.all(state)].flatMap(([name, { at }]) =>
    needed.has(name)
      ? []
      : { key: `${orders.prefix}/${name}`, until: names.has(name) ? 0 : at + HOUR_MS, isOwn: false },
  );
  return [...unused, ...idle]
    .sort((a, b) => b.until - a.until || (a.key < b.key ? -1 : 1))
    .flatMap(({ key, until, isOwn }, i) => (until <= now || (i >= MAX_UNUSED && !isOwn) ? key : []));
}

/** At two thirds of its lifetime. One that arrives later than that, as with a wrong clock, must not start a loop of orders. */
export function renewalTime({ notBefore, notAfter }: Pick<Certificate, 'notBefore' | 'notAfter'>, now: number): number {
  const time = Math.floor(notBefore + ((notAfter - notBefore) * 2) / 3);
  return time > now ? time : now + HOUR_MS;
}

/** Adds a failure and its pause. One that did not count against the CA's limits is retried sooner. */
export function afterFailure(
  order: Order,
  { kind, message, retryAfterMs = 0 }: Pick<Failure, 'kind' | 'message'> & { readonly retryAfterMs?: number },
  at: number,
): Order {
  const isRejection = kind !== 'ca-unreachable' && kind !== 'needs-hook' && kind !== 'needs-secret';
  const lastPauseMs = order.failure?.kind === kind ? order.failure.retryAt - order.failure.at : 5000;
  const pauseMs = isRejection
    ? (PAUSE_MINUTES[order.rejections] ?? 24 * 60) * MINUTE_MS
    : Math.min(2 * lastPauseMs, 10 * MINUTE_MS);
  const failure = { kind, message, at, retryAt: at + Math.max(pauseMs, Math.min(retryAfterMs, MAX_RETRY_AFTER_MS)) };
  return { ...order, at, rejections: order.rejections + Number(isRejection), failure };
}

/** All that an attempt for a name depends on. Its results are refused once this has changed. */
export interface Basis {
  readonly settings: DomainSettings;
  readonly chain: string | null;
  readonly order: Order | null;
  readonly rotations: number;
}

export const basisOf = (state: ClusterState, name: string): Basis => ({
  settings: settingsOf(state),
  chain: certificates.get(state, name)?.chain ?? null,
  order: orders.get(state, name) ?? null,
  rotations: keyRotations.all(state).size,
});

/** Without a rotation, the result is the digest that release 0.4.0 computes. */
export const basisDigest = ({ settings, chain, order, rotations }: Basis): string =>
  digestOf([settings, chain, order?.at, order?.placed?.url, order?.failure, ...(rotations > 0 ? [rotations] : [])]);
