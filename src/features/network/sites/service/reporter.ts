import { readTimeZone } from '#adapters/host/time-zone.ts';
import { probePeer } from '#adapters/libp2p/probe.ts';
import { sameValue } from '#core/state/stable.ts';
import { coalesce } from '#driver/coalesce.ts';
import { backoffMs } from '#model/backoff.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { isLoopback } from '#model/endpoint.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { SITES_VERSION } from '#model/task-sites.ts';
import type { FeatureContext } from '#features/context.ts';
import { type Firewall, machineSites } from '#features/network/service-network/core.ts';
import { readFirewallRules } from '#features/network/service-network/service.ts';
import { hostOf } from '../core/addresses.ts';
import { firewallOf } from '../core/firewall.ts';
import { reportSite } from '../core/links.ts';
import { dueReport, isOnLink, isUnproven, type Observation, type OwnLink } from '../core/report.ts';
import { readOwnLinks } from './own-links.ts';

const CHECK_MS = 5000;
/** Notices within this time share one check. */
const DEBOUNCE_MS = 50;
const PROBES = { atOnce: 4, addresses: 4, maxPauseMs: 300_000 } as const;

type Contacts = Observation['contacts'];

/** Keeps this machine's record in step with its LANs, its firewall and its time zone. */
export class SiteReporter {
  readonly #ctx: FeatureContext;
  /** The members that were dialled on a link, and what they listed then. */
  readonly #probed = new Map<NodeId, { readonly nextAt: number; readonly tries: number; readonly basis: unknown }>();
  #timer: NodeJS.Timeout | undefined;
  #soon: NodeJS.Timeout | undefined;
  #unsubscribe = (): void => {};

  constructor(ctx: FeatureContext) {
    this.#ctx = ctx;
  }

  start(): void {
    this.#timer = setInterval(this.#check, CHECK_MS).unref();
    this.#unsubscribe = this.#ctx.notices.subscribe((notice) => {
      const isRelevant =
        notice.type === 'records-changed'
          ? notice.keys === 'all' || notice.keys.some((key) => /^(cluster|peer|site-machine)\b/.test(key))
          : notice.type === 'member' || notice.type === 'role';
      if (!isRelevant) return;
      this.#soon ??= setTimeout(() => {
        this.#soon = undefined;
        void this.#check();
      }, DEBOUNCE_MS).unref();
    });
    void this.#check();
  }

  stop(): void {
    this.#unsubscribe();
    clearInterval(this.#timer);
    clearTimeout(this.#soon);
    this.#timer = undefined;
  }

  readonly #check = coalesce(() =>
    this.#report().catch((error: unknown) =>
      this.#ctx.log.debug({ error: toTaskOrgError(error).message }, 'site not reported'),
    ),
  );

  async #report(): Promise<void> {
    const { driver, transport, settings, clock } = this.#ctx;
    const { self } = transport;
    const state = driver.peer.state();
    if (this.#timer === undefined || !clusterSupports(state, SITES_VERSION) || !state.peers.has(self)) return;
    if (machineSites.all(state).size === 0 && settings.listen.every((one) => isLoopback(hostOf(one) ?? ''))) return;
    const [links, firewall, timeZone] = await Promise.all([readOwnLinks(), this.#firewall(), readTimeZone()]);
    const connections = transport.connected().flatMap((node) => {
      const path = transport.pathOf(node);
      return path?.kind === 'direct' ? { node, remoteHost: path.remoteHost, localHost: path.localHost } : [];
    });
    const contacts = [...connections, ...(await this.#probe(links, connections))];
    const report = dueReport({ state: driver.peer.state(), self, links, firewall, timeZone, contacts });
    if (report === undefined || this.#timer === undefined) return;
    await driver.propose(reportSite.create({ by: self, at: clock.wall() }, report));
  }

  async #firewall(): Promise<Firewall | undefined> {
    const { driver, transport } = this.#ctx;
    const before = machineSites.get(driver.peer.state(), transport.self)?.firewall;
    if (process.getuid?.() !== 0) return undefined;
    return await readFirewallRules().then(
      ({ ipv4, ipv6 }) => firewallOf(ipv4, ipv6, before),
      () => before,
    );
  }

  /** Two machines of one LAN may be connected through a VPN, or not at all. In another home, the same address is another host's. */
  async #probe(links: readonly OwnLink[], connections: Contacts): Promise<Contacts> {
    const { driver, transport, clock } = this.#ctx;
    const [state, facts, now] = [driver.peer.state(), driver.peer.facts(), clock.mono()];
    const own = facts.get(transport.self)?.addresses.map(hostOf) ?? [];
    for (const node of this.#probed.keys()) if (!state.peers.has(node)) this.#probed.delete(node);
    const targets = [...facts].flatMap(([node, { addresses: listed, incarnation }]) => {
      if (node === transport.self || driver.peer.members().get(node)?.status !== 'alive') return [];
      const remote = connections.find((one) => one.node === node)?.remoteHost ?? '';
      const open = links.filter(
        (link) => isUnproven({ state, self: transport.self }, link, node) && !isOnLink(link, remote),
      );
      const addresses = listed.filter(
        (one) => open.some((link) => isOnLink(link, hostOf(one) ?? '')) && !own.includes(hostOf(one)),
      );
      const basis = [addresses, incarnation, open];
      const last = this.#probed.get(node);
      const { nextAt = now, tries = 0 } = (sameValue(last?.basis, basis) && last) || {};
      if (addresses.length === 0 || now < nextAt) return [];
      return { node, basis, tries, addresses: addresses.slice(0, PROBES.addresses) };
    });
    const reached = await Promise.all(
      targets.slice(0, PROBES.atOnce).map(async ({ node, basis, tries, addresses }) => {
        this.#probed.set(node, {
          nextAt: now + backoffMs(CHECK_MS, PROBES.maxPauseMs, tries),
          tries: tries + 1,
          basis,
        });
        const results = await probePeer(node, addresses);
        return addresses.flatMap((one, i) => (results[i] === 'reached' ? { node, remoteHost: hostOf(one) ?? '' } : []));
      }),
    );
    return reached.flat();
  }
}
