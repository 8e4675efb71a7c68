import { networkInterfaces } from 'node:os';
import { Type } from 'typebox';
import { isLoopbackUrl } from '#client/api-client.ts';
import type { NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import { nodeName } from '#services/api/views.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';
import type { EndpointView } from './model.ts';

export const METHOD_ENDPOINTS = 'access.endpoints';
const MAX_PEERS = 32;
const checkUrls = checker(Type.Array(Type.String({ pattern: '^https?://[\\w.:\\[\\]-]+$' })));

/** This peer's URLs, then those of connected peers. Loopback URLs of other machines are left out. */
export async function listEndpoints(
  { driver: { peer }, transport }: FeatureContext,
  own: string[],
): Promise<EndpointView[]> {
  const localIps = Object.values(networkInterfaces()).flatMap((list = []) => list.map(({ address }) => address));
  const views = (id: NodeId, urls: string[]) =>
    urls.map((url) => ({ node: nodeName(peer, id), self: id === peer.self, url }));
  const ask = async (id: NodeId): Promise<EndpointView[]> => {
    const urls = await tryAsk(transport, id, METHOD_ENDPOINTS, checkUrls, { timeoutMs: 2000, maxBytes: 16_384 });
    const host = transport.hostOf(id) ?? '';
    const isLocal = host.startsWith('127.') || localIps.includes(host);
    return views(id, urls?.filter((url) => isLocal || !isLoopbackUrl(url)) ?? []);
  };
  const others = transport.connected().slice(0, MAX_PEERS);
  return [views(peer.self, own), ...(await Promise.all(others.map((id) => ask(id).catch(() => []))))].flat();
}
