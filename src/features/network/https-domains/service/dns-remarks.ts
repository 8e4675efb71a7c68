import { setTimeout as delay } from 'node:timers/promises';
import type { Peer } from '#core/peer/peer.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { isLoopback } from '#model/endpoint.ts';
import { publishOnLine } from '#model/task-sites.ts';
import type { Clock } from '#ports/clock.ts';
import { exclusionOf } from '#features/network/service-network/core.ts';
import { clusterAddresses } from '../certificates/causes.ts';
import { type Answer, addressesOf, openResolver } from '../certificates/dns.ts';
import { publicMachines } from '../core/public-addresses.ts';
import type { DomainView } from '../schemas.ts';

/** The web page lists the domains every 3 s. */
const CACHE_MS = 20_000;
/** A listing does not wait for a slow resolver. The next listing finds the answer. */
const WAIT_MS = 1000;
const MAX_SHOWN = 4;

export type AddRemarks = (views: readonly DomainView[]) => Promise<DomainView[]>;

function remarkOn(answer: Answer | undefined, own: readonly (string | undefined)[]): string | undefined {
  if (answer === undefined || answer.fault)
    return "this machine's DNS server did not say where the name points; check its records";
  const addresses = answer.values;
  if (addresses.length === 0)
    return 'the name has no address in DNS, as seen from this machine; add an A or AAAA record for a machine';
  if (addresses.some((address) => own.includes(address))) return undefined;
  return `the name points to ${addresses.slice(0, MAX_SHOWN).join(', ')}, which is no machine of this cluster; correct its DNS records, unless a router or CDN there forwards to one`;
}

/** Of a name that leads to a member whose proxy lacks it. */
function remarkOnSite(
  peer: Pick<Peer, 'state' | 'facts'>,
  view: DomainView,
  answer: Answer | undefined,
): string | undefined {
  const cluster = { state: peer.state(), facts: peer.facts() };
  const spec = taskNamed(cluster.state, view.task)?.spec;
  const labelled = publicMachines(cluster);
  const missed = [...cluster.state.peers.values()].flatMap(({ nodeId, name, addresses }) => {
    const own = [
      ...(cluster.facts.get(nodeId)?.addresses ?? addresses).flatMap((one) =>
        one.includes('/p2p-circuit') ? [] : one.split('/')[2],
      ),
      ...(labelled.find(({ id }) => id === nodeId)?.addresses ?? []),
    ];
    const isNamed = answer?.values.some((address) => own.includes(address) && !isLoopback(address));
    return isNamed && spec && !view.machines.includes(name) && exclusionOf(cluster.state, spec, nodeId) === 'site'
      ? name
      : [];
  });
  if (spec === undefined || missed.length === 0) return undefined;
  return `the name points to ${missed.join(', ')}, outside the site that serves it; add ${publishOnLine(spec, missed)}`;
}

/** Adds a remark to each domain that is serving, and whose name is not known to lead to a member. */
export function createDnsRemarks(
  peer: Pick<Peer, 'state' | 'facts'>,
  clock: Pick<Clock, 'mono'>,
  lookup = (name: string) => addressesOf(name, openResolver()),
): AddRemarks {
  const cache = new Map<string, { readonly at: number; readonly answer: Promise<Answer> }>();
  function cached(name: string): Promise<Answer> {
    const entry = cache.get(name) ?? { at: clock.mono(), answer: lookup(name.replace('*', 'task-org-check')) };
    cache.set(name, entry);
    return entry.answer;
  }
  return (views) => {
    for (const [name, { at }] of cache) if (clock.mono() - at > CACHE_MS) cache.delete(name);
    const own = clusterAddresses({ state: peer.state(), facts: peer.facts() });
    const timeout = delay(WAIT_MS, undefined, { ref: false });
    return Promise.all(
      views.map(async (view) => {
        if (view.state !== 'serving') return view;
        const answer = await Promise.race([cached(view.name), timeout]);
        const remark = remarkOn(answer, own) ?? remarkOnSite(peer, view, answer);
        return remark ? { ...view, remarks: [remark] } : view;
      }),
    );
  };
}
