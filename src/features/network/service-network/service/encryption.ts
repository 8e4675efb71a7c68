import type { MachineCheck } from '#ports/machine-check.ts';
import type { FeatureContext } from '#features/context.ts';
import { wasTransportConfigured } from '../core/configured-transport.ts';
import { isReachable } from '../core/directory.ts';
import { canEncrypt, hasFallenBack, judgeEncryption } from '../core/encryption.ts';
import type { Names } from '../core/links.ts';
import { configOf } from '../core/records.ts';
import type { Transport } from '../model.ts';
import { hasWireguard } from './tunnel.ts';

const ownersChoice = ({ settings, driver }: FeatureContext): boolean =>
  settings.network.transport === 'vxlan' || wasTransportConfigured(driver.peer.state());

/** The transport to record for a cluster that may have fallen back to `vxlan`, once that is clear. */
export function transportToSet(ctx: FeatureContext): Transport | undefined {
  const state = ctx.driver.peer.state();
  if (!hasFallenBack(state)) return undefined;
  if (ownersChoice(ctx)) return 'vxlan';
  return canEncrypt(state) ? 'wireguard' : undefined;
}

/** Whether this machine has WireGuard, and its cluster uses that or waits for it. */
export async function offersWireguard(ctx: FeatureContext, names: Names): Promise<boolean> {
  const state = ctx.driver.peer.state();
  const isWanted = hasFallenBack(state) ? !ownersChoice(ctx) : configOf(state).transport === 'wireguard';
  return isWanted && (await hasWireguard(names));
}

/** `repair` looks for WireGuard again. */
export const encryptionCheck = ({ driver: { peer } }: FeatureContext, repair: () => Promise<void>): MachineCheck => ({
  kind: 'tunnel-encryption',
  everyMs: 1000,
  raiseAfterMs: 0,
  run: () =>
    judgeEncryption(peer.state(), peer.self, (node) =>
      isReachable({ state: peer.state(), members: peer.members() }, node),
    ),
  repair,
});
