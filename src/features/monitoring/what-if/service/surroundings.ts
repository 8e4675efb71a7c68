import { BlockList, isIPv4 } from 'node:net';
import { needsMajority } from '#core/state/unlimited-leases.ts';
import { networkInterfaces } from 'node:os';
import { knownAddresses } from '#adapters/host/known-addresses.ts';
import { currentPins, pinnedReference } from '#model/image-pin.ts';
import { parseIp } from '#model/ip-address.ts';
import { serverOf } from '#model/shares.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { FeatureViews } from '#services/api/feature-views.ts';
import { startRounds } from '#services/rounds.ts';
import type { FeatureContext } from '#features/context.ts';
import { type Surroundings, servesNames } from '../core/circles.ts';

const LOOK_EVERY_MS = 10_000;
const RESOLVE_EVERY_MS = 300_000;
/** Tailscale and others give each machine one address of this range, without a prefix. */
const CARRIER_NAT = '100.64.0.0/10';

type Context = Pick<FeatureContext, 'driver' | 'transport' | 'clock' | 'log'>;

const runningSpecs = ({ driver }: Context) =>
  [...driver.peer.state().tasks.values()].flatMap(({ desired, spec }) =>
    desired === 'running' && !isInTestStack(spec) ? spec : [],
  );

/** A tunnel device has no hardware address. */
function isTunnelled({ transport }: Context): boolean {
  const tunnels = Object.values(networkInterfaces())
    .flatMap((addresses) => addresses ?? [])
    .flatMap(({ internal, mac, cidr }) => (!internal && mac === '00:00:00:00:00:00' && cidr) || []);
  const familyOf = (address: string) => (isIPv4(address) ? 'ipv4' : 'ipv6');
  const behind = new BlockList();
  for (const [address = '', bits] of (tunnels.length > 0 ? [...tunnels, CARRIER_NAT] : []).map((cidr) =>
    cidr.split('/'),
  ))
    behind.addSubnet(address, Number(bits), familyOf(address));
  return transport
    .connected()
    .flatMap((node) => transport.hostOf(node) ?? [])
    .some((host) => behind.check(host, familyOf(host)));
}

export function surroundingsOf(ctx: Context, views: FeatureViews): Surroundings {
  const facts = ctx.driver.peer.facts();
  const machines = new Set([...facts.values()].flatMap(({ addresses }) => addresses.map((one) => one.split('/')[2])));
  return {
    specs: runningSpecs(ctx),
    needsMajority: (spec) => needsMajority(ctx.driver.peer.state(), spec),
    dependencies: views.dependencies(),
    addressesOf: (host) => knownAddresses.recall(host),
    isMachineAddress: (address) => machines.has(address) || parseIp(address)?.range() === 'loopback',
    lacksImage: ({ task: { spec }, to }) =>
      to !== null &&
      spec.imagePins !== undefined &&
      !currentPins(spec).some((pin) => facts.get(to)?.images.includes(pinnedReference(spec.image, pin))),
    isTunnelled: isTunnelled(ctx),
  };
}

/** While a task serves names, every machine resolves those that a failover needs, since it may never have used them itself. */
export function keepNamesResolved(ctx: Context, views: FeatureViews): { stop(): Promise<void> } {
  const { driver, clock, log } = ctx;
  let resolvedAt = new Map<string, number>();
  async function round(): Promise<void> {
    const specs = runningSpecs(ctx);
    if (!specs.some(servesNames)) return;
    const members = [...driver.peer.state().peers.values()].flatMap(({ addresses }) => addresses);
    const hosts = new Set([
      ...views.dependencies().map(({ host }) => host),
      ...specs.flatMap(({ shares = [] }) => shares.map(serverOf)),
      ...members.flatMap((address) => /^\/dns[46]?\/([^/]+)/.exec(address)?.[1] ?? []),
    ]);
    resolvedAt = new Map(
      [...resolvedAt].filter(([host, at]) => hosts.has(host) && clock.mono() - at < RESOLVE_EVERY_MS),
    );
    for (const host of hosts) {
      if (host === '' || resolvedAt.has(host)) continue;
      // A name that does not resolve is reported by whatever uses it, and is tried again in the next round.
      void knownAddresses.resolve(host).then(
        () => resolvedAt.set(host, clock.mono()),
        () => {},
      );
    }
  }
  return startRounds({ clock, pauseMs: LOOK_EVERY_MS }, round, (error) =>
    log.warn({ error: String(error) }, 'names not resolved'),
  );
}
