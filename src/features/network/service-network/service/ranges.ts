import { Type } from 'typebox';
import { checker } from '#model/record-schemas.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';
import { isIpv6, overlapsPrivate } from '../core/addresses.ts';
import { foreignRoutes, type Names } from '../core/links.ts';
import { machines } from '../core/records.ts';
import { METHOD_ROUTES } from '../model.ts';
import { readRoutes } from './host.ts';
import { hostsOf } from './registration.ts';

const MAX_ROUTES = 4096;
const REQUEST_TIMEOUT_MS = 3000;
const checkAnswer = checker(Type.Array(Type.String({ pattern: '^[\\d./]{7,18}$' }), { maxItems: MAX_ROUTES }));

/** The private networks that this machine uses or routes, in any table. */
export const ownNetworks = async (names: Names): Promise<string[]> =>
  [...new Set(foreignRoutes(await readRoutes(), names).map(({ dst }) => dst))]
    .filter(overlapsPrivate)
    .slice(0, MAX_ROUTES);

export interface UsedNetworks {
  readonly used: readonly { readonly member: string; readonly network: string }[];
  /** Every living member has answered. */
  readonly isComplete: boolean;
}

/** Asks the living members. Of the others, only the addresses are known. `own`: this machine's answer. */
export async function usedNetworks(ctx: FeatureContext, own: readonly string[]): Promise<UsedNetworks> {
  const { peer } = ctx.driver;
  let isComplete = true;
  const lists = [...peer.state().peers.values()].map(async ({ nodeId, name, addresses }) => {
    const registered = machines.get(peer.state(), nodeId)?.address ?? [];
    const networks = hostsOf(addresses)
      .concat(registered)
      .filter((host) => !isIpv6(host));
    if (nodeId === peer.self) networks.push(...own);
    else if (peer.members().get(nodeId)?.status === 'alive') {
      const answer = await tryAsk(ctx.transport, nodeId, METHOD_ROUTES, checkAnswer, { timeoutMs: REQUEST_TIMEOUT_MS });
      if (answer === undefined) isComplete = false;
      else networks.push(...answer);
    }
    return networks.map((network) => ({ member: name, network }));
  });
  return { used: (await Promise.all(lists)).flat(), isComplete };
}
