import { ipOf, isLoopback, peerIdOf, withoutPeerId } from '#adapters/libp2p/address-book.ts';
import type { KnownPeer } from '#core/peer/topology.ts';
import type { PeerSettings } from '#model/config-schema.ts';
import { type ClusterId, type NodeId, nodeId } from '#model/ids.ts';
import { decodeToken } from '#model/token.ts';

// Which addresses a member gives to others.

const TOKEN = { own: 8, members: 4, perMember: 2 };

/** For its record and facts. Names alone are not enough: some features need an IP address of each machine. */
export const publishedAddresses = (announce: readonly string[], listening: readonly string[]): readonly string[] =>
  announce.some((address) => ipOf(address) !== null) ? announce : [...announce, ...listening].slice(0, 32);

/** RFC 1918, RFC 6598, link-local and unique local addresses. */
const PRIVATE =
  /^\/ip4\/(10|192\.168|169\.254|172\.(1[6-9]|2\d|3[01])|100\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7]))\.|^\/ip6\/f[cd]..:/;

/** From how far an address can be dialled: 0 from anywhere, 1 from its network, 2 from its machine. */
const scope = (address: string): number => (isLoopback(address) ? 2 : PRIVATE.test(address) ? 1 : 0);

/** A name outlasts an IP address. */
const isIp = (address: string): number => Number(ipOf(address) !== null);

/**
 * Facts are not stored, so a member that restarts finds this one by its record, and placement learns from it whose a port's address
 * is. It must have every announced or public address, and the first, which is that of the LAN. A founder's record begins with none.
 */
export const isRecordOutdated = (
  recorded: readonly string[],
  announce: readonly string[],
  published: readonly string[],
): boolean =>
  dialable([...announce, ...published.filter((address, i) => scope(address) < (i === 0 ? 2 : 1))]).some(
    (address) => !dialable(recorded).includes(address),
  );

const dialable = (addresses: readonly string[]): string[] => [
  ...new Set(addresses.flatMap((address) => withoutPeerId(address) ?? [])),
];

/**
 * This member's addresses, the announced ones first. Then those of others, for a newcomer that cannot reach this one: the members
 * that it is connected to, and of these first those with a public address, and those that it dialled.
 */
export function tokenAddresses(
  self: KnownPeer,
  others: readonly KnownPeer[],
  connection: (peer: NodeId) => 'dialled' | 'other' | undefined,
): string[] {
  const ranked = others
    .map(({ id, addresses }) => {
      const [first, ...rest] = dialable(addresses);
      // The first is the announced one, or else that of its LAN.
      const best = first === undefined ? [] : [first, ...rest.sort((a, b) => scope(a) - scope(b) || isIp(a) - isIp(b))];
      const kept = best.slice(0, TOKEN.perMember).filter((address, i) => i === 0 || !isLoopback(address));
      const how = connection(id);
      const rank = (how === undefined ? 8 : 0) + 2 * Math.min(2, ...kept.map(scope)) + (how === 'dialled' ? 0 : 1);
      return { id, addresses: kept, rank };
    })
    .sort((a, b) => a.rank - b.rank)
    .slice(0, TOKEN.members);
  return [{ id: self.id, addresses: dialable(self.addresses).slice(0, TOKEN.own) }, ...ranked].flatMap(
    ({ id, addresses }) => addresses.map((address) => `${address}/p2p/${id}`),
  );
}

/** For a member that is started with a token again. An expired one, as in a service's old command line, may name removed machines. */
export function membersInToken(
  { join, joinAddress }: Pick<PeerSettings, 'join' | 'joinAddress'>,
  clusterId: ClusterId,
  nowMs: number,
): KnownPeer[] {
  if (join === '') return [];
  const token = decodeToken(join);
  if (token.clusterId !== clusterId || token.expiresAt <= nowMs) return [];
  return [...Map.groupBy(token.addresses, peerIdOf)].flatMap(([id, addresses], i) =>
    id === null ? [] : { id: nodeId(id), addresses: dialable([...(i === 0 ? joinAddress : []), ...addresses]) },
  );
}
