import { shortList } from './short-list.ts';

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

/** Follows a task's ports in a listing. `machines`: its `publishedOn`. */
export const onlyOn = (machines: readonly string[] | undefined): string =>
  machines === undefined ? '' : machines.length === 0 ? ' on no machine' : ` only on ${shortList(machines, 3)}`;
