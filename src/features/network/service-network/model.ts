import { type Static, Type } from 'typebox';
import type { PeerSettings } from '#model/config-schema.ts';
import { Closed, NodeIdSchema, Whole } from '#model/record-schemas.ts';
import { Aliases, Ipv4, NetworkName } from '#model/task-spec.ts';

export const DEFAULT_DOMAIN = 'taskorg.internal';

export const Transport = Type.Union([Type.Literal('wireguard'), Type.Literal('vxlan'), Type.Literal('routes')]);
export type Transport = Static<typeof Transport>;

/** Cluster-wide. A field is absent until a setting or the first machine on the service network decides it. */
export const NetworkConfig = Closed({
  domain: Type.Optional(Type.String({ maxLength: 120 })),
  range: Type.Optional(Type.String({ maxLength: 64 })),
  transport: Type.Optional(Transport),
  /** UDP port of the tunnel. */
  port: Type.Optional(Whole(1, 65535)),
});
export type NetworkConfig = Static<typeof NetworkConfig>;
export type CompleteConfig = Required<Omit<NetworkConfig, 'domain'>>;

export const MAX_PATHS = 256;
/** The first records version in which a machine may lack a tunnel, and whose peers all mark the packets that their table has seen. */
export const ENCRYPTION_VERSION = 15;

const Ip = Type.Union([Ipv4, Type.String({ pattern: '^[0-9a-f]{0,4}(:[0-9a-f]{0,4}){2,7}$' })]);
const Mtu = Whole(576, 65536);

/** How a machine's peer connection to another one runs. */
const PathReport = Type.Union([
  /** `remote` and `local`: the connection's ends, as this machine sees them. `mtu`: of its device. */
  Closed({ kind: Type.Literal('direct'), remote: Ip, local: Ip, mtu: Mtu }),
  /** `via`: the forwarder that this end proposes. */
  Closed({ kind: Type.Literal('relayed'), via: Type.Optional(NodeIdSchema) }),
  /** It runs outside `network.interface`, so the pair uses its registered addresses. */
  Closed({ kind: Type.Literal('registered') }),
]);
export type PathReport = Static<typeof PathReport>;

/** How other machines reach a machine's containers. */
export const Endpoint = Closed({
  address: Ip,
  mtu: Mtu,
  publicKey: Type.String({ pattern: '^[A-Za-z0-9+/]{43}=$' }),
  /** `lacking`: it stays out of all tunnels. `ready`: it could leave the `vxlan` that its cluster fell back to. */
  wireguard: Type.Optional(Type.Enum(['lacking', 'ready'])),
  /** By node id, for the connections that do not run between the two registered addresses. */
  paths: Type.Optional(Type.Record(Type.String(), PathReport, { maxProperties: MAX_PATHS })),
  /** By node id, where the tunnel's packets do not pass although the connection is direct. `via`: the proposed forwarder. */
  blocked: Type.Optional(
    Type.Record(Type.String(), Closed({ via: Type.Optional(NodeIdSchema) }), { maxProperties: MAX_PATHS }),
  ),
});
export type Endpoint = Static<typeof Endpoint>;

/** `index` selects its subnet. */
export const Machine = Closed({ ...Endpoint.properties, index: Whole(0, 65535) });
export type Machine = Static<typeof Machine>;

export const MAX_RELAYED = 128;

/** The first records version with fixed addresses, and with internal and LAN networks. */
export const FIXED_ADDRESSES_VERSION = 11;
/** Whether a Docker network of this driver puts its containers on the LAN. */
export const isLanDriver = (driver: string | undefined): boolean => driver === 'macvlan' || driver === 'ipvlan';

/** The addresses of a machine's subnet that its relays hold. `names`: of the Docker container behind one; empty for a task's. */
export const Relayed = Closed({
  endpoints: Type.Array(
    Closed({ key: Type.String({ maxLength: 512 }), network: NetworkName, names: Aliases, address: Ipv4 }),
    { maxItems: MAX_RELAYED },
  ),
});
export type RelayedEndpoint = Static<typeof Relayed>['endpoints'][number];

/**
 * Where the DNS server listens on a machine's gateway address. The rules redirect the gateway's port 53 to it, because a socket
 * on that port would keep every other program from binding port 53 on all addresses.
 */
export const GATEWAY_DNS_PORT = 7453;

/** Other machines probe this port of a machine's gateway address. The rules refuse it, so no firewall needs to open it. */
export const PROBE_PORT = 7454;
/** Asks whether a machine has set up the service network. */
export const METHOD_IS_CONNECTED = 'network.is-connected';
/** Asks which private networks a machine uses or routes. */
export const METHOD_ROUTES = 'network.routes';

/** Asks how an IPv4 address relates to a machine. */
export const METHOD_ADDRESS = 'network.address';

/** `held`: as a floating address. `elsewhere`: on none of its networks. `taken`: the host with the MAC address `by` answers. */
export const AddressReport = Type.Union([
  Type.Object({ kind: Type.Enum(['free', 'held', 'own', 'elsewhere']) }),
  Type.Object({ kind: Type.Literal('taken'), by: Type.String({ pattern: '^[0-9A-Fa-f:]{17}$' }) }),
  Type.Object({ kind: Type.Literal('unable'), reason: Type.String({ maxLength: 1024 }) }),
]);
export type AddressReport = Static<typeof AddressReport>;

/** The cluster-wide values that a peer's settings name. */
export const initialConfig = ({ network: { domain, range, transport, port } }: PeerSettings): NetworkConfig => ({
  ...(domain !== '' && { domain }),
  ...(range !== '' && { range }),
  ...(transport !== 'auto' && { transport }),
  ...(port !== 0 && { port }),
});
