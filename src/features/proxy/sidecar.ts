import type { Listener } from '../../services/listeners.ts';
import type { ProxyRoute } from './model.ts';
import { listenProxy } from './tcp-proxy.ts';

export const listenOnRoute = async (route: ProxyRoute): Promise<Listener<ProxyRoute>> =>
  route.http ? (await import('./http-proxy.ts')).listenHttpProxy(route) : listenProxy(route);
