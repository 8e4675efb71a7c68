import type { FastifyRequest } from 'fastify';
import type { Device } from './model.ts';

/** The connections from this machine's proxy, which replaces X-Forwarded-For. On any other, the header is only a claim. */
export const proxyConnections = new WeakSet<object>();

export const clientAddress = ({ socket, headers, ip }: FastifyRequest): string =>
  String(proxyConnections.has(socket) ? headers['x-forwarded-for'] : ip).slice(0, 64);

/** Behind the user's own reverse proxy, TLS ends there, and only the browser's Origin header shows that the page has it. */
export const originOf = ({ socket, protocol, host, headers }: FastifyRequest): string =>
  `${proxyConnections.has(socket) || headers.origin === `https://${host}` ? 'https' : protocol}://${host}`;

// The first match counts: a User-Agent also names the products that it imitates.
const BROWSERS = { Edge: /Edg/, Firefox: /Firefox|FxiOS/, Chrome: /Chrome|CriOS/, Safari: /Safari/ };
const SYSTEMS = ['iPhone', 'iPad', 'Android', 'Windows', 'Mac', 'Linux'];

export function deviceOf(request: FastifyRequest): Device {
  const agent = request.headers['user-agent'] ?? '';
  const browser = Object.entries(BROWSERS).find(([, pattern]) => pattern.test(agent))?.[0] ?? 'A program';
  const system = SYSTEMS.find((name) => agent.includes(name));
  return { label: system ? `${browser} on ${system}` : browser, address: clientAddress(request) };
}
