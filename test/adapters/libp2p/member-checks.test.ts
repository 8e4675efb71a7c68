import type { Connection } from '@libp2p/interface';
import { expect, test, vi } from 'vitest';
import { SILENT_LOG } from '#ports/log.ts';
import { MemberChecks } from '#adapters/libp2p/member-checks.ts';
import { decodePeerInfo, localPeerInfo } from '#adapters/libp2p/peer-info.ts';
import { PREVIOUS_RELEASE } from '#model/cluster-version.ts';
import { nodeId } from '#model/ids.ts';

const connect = () => ({ status: 'open', remoteAddr: '/ip4/127.0.0.1/tcp/1', abort: vi.fn() }) as unknown as Connection;
const peer = nodeId('old');
const at = (version: number) => ({ ...localPeerInfo(), version });

test.each([
  ['0.1.0', decodePeerInfo({})],
  ['the release before the previous one', at(PREVIOUS_RELEASE.records - 1)],
])('a peer of %s is refused with the steps, and told to exit only once the cluster has risen', async (_, info) => {
  const checks = new MemberChecks(() => undefined, SILENT_LOG);
  const refusal = { code: 'refused', message: expect.stringMatching(/stop task-org-peer on every machine.*reboot/) };
  await expect(checks.check(connect(), peer, info)).rejects.toMatchObject(refusal);
  expect(checks.rejected()).toEqual([{ peer, address: '127.0.0.1', reason: refusal.message }]);

  checks.setClusterVersion(PREVIOUS_RELEASE.records);
  const final = { code: 'wrong_version', message: expect.stringMatching(/^upgrade this peer.*reboot/) };
  await expect(checks.check(connect(), peer, info)).rejects.toMatchObject(final);
  expect(checks.rejected()).toEqual([{ peer, address: '127.0.0.1', reason: final.message }]);

  expect(checks.check(connect(), peer, localPeerInfo())).toBeUndefined();
  expect(checks.rejected()).toEqual([]);
});

test('a peer of the previous release stays connected until the cluster version rises', async () => {
  const checks = new MemberChecks(() => undefined, SILENT_LOG);
  const connection = connect();
  expect(checks.check(connection, peer, at(PREVIOUS_RELEASE.records))).toBeUndefined();
  checks.setClusterVersion(PREVIOUS_RELEASE.records);
  expect(connection.abort).not.toHaveBeenCalled();

  checks.setClusterVersion(PREVIOUS_RELEASE.records + 1);
  expect(connection.abort).toHaveBeenCalled();
  await expect(checks.check(connect(), peer, at(PREVIOUS_RELEASE.records))).rejects.toMatchObject({
    code: 'wrong_version',
  });
});
