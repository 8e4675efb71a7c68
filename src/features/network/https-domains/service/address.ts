import { Type } from 'typebox';
import { peerName } from '#core/state/peer-name.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { isThere } from '#services/api/task-data.ts';
import type { FeatureContext } from '#features/context.ts';
import { askAboutAddress } from '#features/network/service-network/service.ts';
import { holderOf } from '../core/address.ts';
import { addressUse, lanRefusal, objectionOf } from '../core/address-use.ts';
import { configureDomains } from '../core/commands.ts';
import { settingsOf, wantedAddress } from '../model.ts';
import { AddressView } from '../schemas.ts';
import { checkReach } from './reach.ts';

// The cluster's floating address is the `address` of the domains' settings. These routes also ask the machines about it.

const NewAddress = fields({ address: Type.String({ maxLength: 64 }) });

async function viewAddress(ctx: FeatureContext): Promise<AddressView> {
  const state = ctx.driver.peer.state();
  const [use, holder] = [addressUse(state), holderOf(state)];
  if (use.address === null) return { ...use, node: null, problem: null };
  if (holder === undefined) return { ...use, node: null, problem: 'no machine runs its task' };
  const [name, report] = [peerName(state, holder.node), await askAboutAddress(ctx, holder.node, use.address)];
  return report?.kind === 'held'
    ? { ...use, node: name, problem: null }
    : { ...use, node: null, problem: objectionOf(name, report) };
}

async function requireFree(ctx: FeatureContext, address: string): Promise<void> {
  const { peer } = ctx.driver;
  const members = [...peer.state().peers.values()].filter(({ nodeId, witness }) => !witness && isThere(peer)(nodeId));
  const reports = members.map(async ({ nodeId, name }) => [name, await askAboutAddress(ctx, nodeId, address)] as const);
  const refusal = lanRefusal(new Map(await Promise.all(reports)));
  if (refusal === undefined) return;
  throw new TaskOrgError('refused', `address ${address}: ${refusal}`, {
    hint: "nothing was changed; it needs a free address of the machines' LAN, outside the DHCP range",
  });
}

export function addressRoutes(app: Routes, api: ApiContext, ctx: FeatureContext): void {
  const { peer } = ctx.driver;
  app.get('/address', route('viewer', "The cluster's floating address", AddressView), () => viewAddress(ctx));
  app.put(
    '/address',
    route('admin', "Set the cluster's floating address", AddressView, { body: NewAddress }),
    async ({ body: set }) => {
      if (set.address !== wantedAddress(peer.state())) {
        checkReach(peer.state(), set);
        await requireFree(ctx, set.address);
      }
      const change = { set: { ...set, holdAddress: true as const }, reset: [] };
      await commitAndApply(api, 'address', configureDomains.create(metaOf(api), change));
      return await viewAddress(ctx);
    },
  );
  app.delete('/address', route('admin', "Remove the cluster's floating address", AddressView), async () => {
    if (settingsOf(peer.state()).address === undefined)
      throw new TaskOrgError('not_found', 'the cluster has no address');
    await commitAndApply(api, 'address', configureDomains.create(metaOf(api), { set: {}, reset: ['address'] }));
    return await viewAddress(ctx);
  });
}
