import { networkInterfaces } from 'node:os';
import { Type } from 'typebox';
import { Check } from 'typebox/value';
import { isLoopbackUrl } from '../../client/api-client.ts';
import { decodeCbor } from '../../model/cbor.ts';
import { clusterSupports } from '../../model/cluster-version.ts';
import type { NodeId } from '../../model/ids.ts';
import { nodeName } from '../../services/api/views.ts';
import type { FeatureContext } from '../context.ts';
import type { EndpointView } from './model.ts';

export const METHOD_ENDPOINTS = 'access.endpoints';
const MAX_PEERS = 32;
const Urls = Type.Array(Type.String({ pattern: '^https?://[\\w.:\\[\\]-]+$' }));

/** This peer's URLs, then those of connected peers. Loopback URLs of other machines are left out. */
export async function listEndpoints(
  { driver: { peer }, transport }: FeatureContext,
  own: string[],
): Promise<EndpointView[]> {
  const localIps = Object.values(networkInterfaces()).flatMap((list = []) => list.map(({ address }) => address));
  const views = (id: NodeId, urls: string[]) =>
    urls.map((url) => ({ node: nodeName(peer, id), self: id === peer.self, url }));
  const ask = async (id: NodeId): Promise<EndpointView[]> => {
    const answer = decodeCbor(
      await transport.request(id, METHOD_ENDPOINTS, new Uint8Array(0), { timeoutMs: 2000 }),
      16_384,
    );
    if (!answer.ok || !Check(Urls, answer.value)) return [];
    const host = transport.hostOf(id) ?? '';
    const isLocal = host.startsWith('127.') || localIps.includes(host);
    return views(
      id,
      answer.value.filter((url) => isLocal || !isLoopbackUrl(url)),
    );
  };
  const others = clusterSupports(peer.state(), 8) ? transport.connected().slice(0, MAX_PEERS) : [];
  return [views(peer.self, own), ...(await Promise.all(others.map((id) => ask(id).catch(() => []))))].flat();
}
