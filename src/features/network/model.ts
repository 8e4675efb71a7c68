import { type Static, Type } from 'typebox';
import type { PeerSettings } from '../../model/config-schema.ts';
import { CLOSED, Whole } from '../../model/record-schemas.ts';
import { Ipv4 } from '../../model/task-spec.ts';

export const DEFAULT_DOMAIN = 'taskorg.internal';

export const Transport = Type.Union([Type.Literal('wireguard'), Type.Literal('vxlan'), Type.Literal('routes')]);
export type Transport = Static<typeof Transport>;

/** Cluster-wide. A field is absent until a setting or the first machine on the service network decides it. */
export const NetworkConfig = Type.Object(
  {
    domain: Type.Optional(Type.String({ maxLength: 120 })),
    range: Type.Optional(Type.String({ maxLength: 64 })),
    transport: Type.Optional(Transport),
    /** UDP port of the tunnel. */
    port: Type.Optional(Whole(1, 65535)),
  },
  CLOSED,
);
export type NetworkConfig = Static<typeof NetworkConfig>;
export type CompleteConfig = Required<Omit<NetworkConfig, 'domain'>>;

/** How other machines reach a machine's containers. */
export const Endpoint = Type.Object(
  { address: Ipv4, mtu: Whole(576, 65536), publicKey: Type.String({ pattern: '^[A-Za-z0-9+/]{43}=$' }) },
  CLOSED,
);
export type Endpoint = Static<typeof Endpoint>;

/** `index` selects its subnet. */
export const Machine = Type.Object({ ...Endpoint.properties, index: Whole(0, 65535) }, CLOSED);
export type Machine = Static<typeof Machine>;

/**
 * Where the DNS server listens on a machine's gateway address. The rules redirect the gateway's port 53 to it, because a socket
 * on that port would keep every other program from binding port 53 on all addresses.
 */
export const GATEWAY_DNS_PORT = 7453;

/** Other machines probe this port of a machine's gateway address. The rules refuse it, so no firewall needs to open it. */
export const PROBE_PORT = 7454;
/** Asks whether a machine has set up the service network. */
export const METHOD_IS_CONNECTED = 'network.is-connected';

/** The cluster-wide values that a peer's settings name. */
export const initialConfig = ({ network: { domain, range, transport, port } }: PeerSettings): NetworkConfig => ({
  ...(domain !== '' && { domain }),
  ...(range !== '' && { range }),
  ...(transport !== 'auto' && { transport }),
  ...(port !== 0 && { port }),
});
