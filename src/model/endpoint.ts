export interface Endpoint {
  readonly host: string;
  readonly port: number;
}

export interface ListenerStatus extends Endpoint {
  /** Why it is not listening. */
  readonly error?: string;
}

export const formatEndpoint = ({ host, port }: Endpoint): string =>
  host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;

export const isLoopback = (address: string): boolean => address.startsWith('127.') || address === '::1';
