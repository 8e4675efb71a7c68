import type { KnownPeer } from '#core/peer/topology.ts';
import { KEYLESS_WITNESS_VERSION } from '#core/state/witness.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { configOf } from '#features/network/service-network/core.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type NodeId, wallMs } from '#model/ids.ts';
import { encodeToken } from '#model/token.ts';
import type { JoinGrant, JoinRequest } from '#ports/transport.ts';
import { expectOk } from '#services/api/context.ts';
import type { AgentAdapters } from './adapters.ts';
import { tokenAddresses } from './member-addresses.ts';
import { confirmDeadlines } from './supervisors.ts';

// How a machine comes into the cluster through this peer: a token for people, and the admission that it is good for.

export interface Admission {
  makeToken(options: { readonly expiresMs: number; readonly uses: number }): Promise<string>;
  admit(request: JoinRequest): Promise<JoinGrant>;
}

export function createAdmission(driver: PeerDriver, adapters: AgentAdapters, announce: readonly string[]): Admission {
  const { transport, credentials, supervisors, clock, random } = adapters;
  const { self } = transport;

  const own = (): KnownPeer => ({ id: self, addresses: [...announce, ...transport.addresses()] });

  function connection(peer: NodeId): 'dialled' | 'other' | undefined {
    const path = transport.pathOf(peer);
    return path && (path.kind === 'direct' && path.isOutbound ? 'dialled' : 'other');
  }

  return {
    makeToken: async ({ expiresMs, uses }) => {
      const invitation = {
        id: Buffer.from(random.bytes(12)).toString('base64url'),
        key: Buffer.from(random.bytes(32)).toString('base64url'),
        expiresAt: wallMs(clock.wall() + expiresMs),
        usesLeft: uses,
      };
      expectOk(await driver.propose({ type: 'invitation.add', by: self, at: clock.wall(), invitation }), 'token');
      return encodeToken({
        clusterId: credentials.current().clusterId,
        invitationId: invitation.id,
        key: new Uint8Array(Buffer.from(invitation.key, 'base64url')),
        expiresAt: invitation.expiresAt,
        addresses: tokenAddresses(own(), driver.peer.topology.peers(), connection),
        range: configOf(driver.peer.state()).range,
      });
    },
    admit: async (request) => {
      const { from, name, addresses, labels, priority, witness, invitationId } = request;
      const { dataKeys } = credentials.current();
      // Before the invitation is used. The error is retryable, so the joiner asks the next member.
      if (!witness && dataKeys.length === 0)
        throw new TaskOrgError('busy', 'the only member that answered is a witness, which has no data key to give', {
          retryable: true,
          hint: 'name another member with --join-address',
        });
      const peer = { nodeId: from, name, addresses, labels, priority, witness, availability: 'active' as const };
      expectOk(
        await driver.propose({ type: 'peer.admit', by: self, at: clock.wall(), peer, invitationId }),
        `admission of ${name}`,
      );
      // A machine that was alone must be fenced again before another gets the secret (core/lease/README.md, "One machine").
      await confirmDeadlines(supervisors.link);
      const now = credentials.current();
      const { voters } = driver.peer.consensus().membership;
      const known = driver.peer.topology.peers().filter((p) => p.id !== from);
      // In this order the newcomer looks for the master.
      known.sort((a, b) => Number(voters.includes(b.id)) - Number(voters.includes(a.id)));
      return {
        clusterId: now.clusterId,
        secret: now.secrets[0] as Uint8Array,
        dataKeys: witness && clusterSupports(driver.peer.state(), KEYLESS_WITNESS_VERSION) ? [] : dataKeys,
        peers: [own(), ...known],
      };
    },
  };
}
