// Servers that the cluster needs when a machine fails. One that is a task of the cluster may fail at the same time.

export interface Server {
  /** A name or an address. */
  readonly host: string;
  readonly port: number;
}

export interface Dependency extends Server {
  /** `takeover`: no task fails over without it. `alerts`: nobody is told without it. */
  readonly neededFor: 'takeover' | 'alerts';
  /** For people, such as `the tie-breaker`. */
  readonly what: string;
}

const DEFAULT_PORTS: Readonly<Record<string, number>> = { 'http:': 80, 'https:': 443, 'smtp:': 25, 'smtps:': 465 };

export const serverOfUrl = ({ protocol, hostname, port }: URL): Server => ({
  host: hostname.replace(/^\[|\]$/g, ''),
  port: Number(port) || (DEFAULT_PORTS[protocol] ?? 0),
});
