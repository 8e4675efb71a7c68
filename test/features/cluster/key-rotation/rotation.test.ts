import { randomBytes } from 'node:crypto';
import { describe, expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { keyRotations } from '#core/state/key-rotations.ts';
import { createState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import type { CommandDescriptor } from '#core/state/types.ts';
import { asDataOnlyKey, lastFullRotation } from '#model/data-keys.ts';
import { appendAudit, auditEntries } from '#features/cluster/api-access/core.ts';
import { ACCESS_LIMITS, SOCKET_ADDRESS } from '#features/cluster/api-access/model.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { recordAttempt, setIssuerKey } from '#features/network/https-domains/core/certificate-commands.ts';
import { basisDigest, basisOf } from '#features/network/https-domains/core/certificate-plan.ts';
import { issuerKeys } from '#features/network/https-domains/core/certificates.ts';
import { MAX_DATA_ROTATION, rotateDataKey, rotateKeys } from '#features/cluster/key-rotation/core.ts';
import { accessDigest } from '#features/data/offsite/core.ts';
import * as offsite from '#features/data/offsite/core/commands.ts';
import { DEFAULT_KEEP } from '#features/data/offsite/core/retention.ts';
import { attemptOf, targets } from '#features/data/offsite/model.ts';
import { decrypt, encrypt, openEnv, sealEnv } from '#features/applications/secrets/cipher.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { KeyRing } from '#storage/chunks/key-ring.ts';
import { Sealing } from '#storage/chunks/sealing.ts';
import { type Draft, HOUR, init, START } from '#test/core/state/fixtures.ts';

const n1 = nodeId('n1');
const settings = { schedule: { everyMs: HOUR }, keep: DEFAULT_KEEP, appendOnly: false, images: true, sampleBytes: 7 };

function begin() {
  const state = createState(createCatalog(FEATURE_CORES));
  const apply = (draft: Draft) =>
    applyEntry(state, logIndex(state.applied + 1), encodeCommand({ ...draft, by: n1, at: START } as Command)).result;
  const command = <T>({ name }: CommandDescriptor<T>, body: T) => apply({ type: 'feature', name, body });
  apply(init);
  apply({ type: 'setting.set', key: VERSION_SETTING, value: '11' });
  const rotation = () => ({
    rotation: { number: keyRotations.all(state).size + 1, sealedKey: randomBytes(60) },
    targets: [...targets.all(state).keys()].map((name) => ({ name, sealed: randomBytes(8) })),
    basis: accessDigest(state),
  });
  const addTarget = (name: string) =>
    command(offsite.addTarget, { name, url: `/mnt/${name}`, sealed: randomBytes(8), settings });
  return { state, apply, command, rotation, addTarget };
}

describe('the command', () => {
  it('counts once if it is repeated, and never replaces the key of a concurrent one', () => {
    const { state, command, rotation } = begin();
    const [first, concurrent] = [rotation(), rotation()];
    for (const _ of [1, 2]) expect(command(rotateKeys, first)).toEqual({ ok: true });
    expect(command(rotateKeys, concurrent)).toMatchObject({ ok: false, code: 'stale' });
    const keys = [...keyRotations.all(state).values()].map(({ sealedKey }) => Buffer.from(sealedKey));
    expect(keys).toEqual([first.rotation.sealedKey]);
  });

  it('changes nothing if it misses a target, which would keep its old recovery key', () => {
    const { state, command, rotation, addTarget } = begin();
    const prepared = rotation();
    addTarget('late');
    expect(command(rotateKeys, prepared)).toMatchObject({ ok: false, code: 'stale' });
    expect(keyRotations.all(state).size).toBe(0);
  });

  it('ends the upload that has the old recovery key, and revokes join tokens', () => {
    const { state, apply, command, rotation, addTarget } = begin();
    addTarget('vault');
    command(offsite.requestRun, { name: 'vault', request: { kind: 'backup' } });
    command(offsite.assignRun, { name: 'vault', id: state.applied, node: n1 });
    const invitation = { id: 'one', key: 'k'.repeat(43), expiresAt: START + HOUR, usesLeft: 1 };
    apply({ type: 'invitation.add', invitation } as Draft);
    expect([attemptOf(targets.get(state, 'vault'))?.node, state.invitations.size]).toEqual([n1, 1]);
    expect(command(rotateKeys, rotation())).toEqual({ ok: true });
    expect([attemptOf(targets.get(state, 'vault')), state.invitations.size]).toEqual([undefined, 0]);
  });

  it('discards a CA or a certificate that the master was making meanwhile', () => {
    const { state, command, rotation } = begin();
    const ca = { id: 'ca' as const, key: { sealedKey: randomBytes(8), public: 'pem' } };
    const attempt = { name: 'nas.lan', basis: basisDigest(basisOf(state, 'nas.lan')) };
    command(rotateKeys, rotation());
    command(setIssuerKey, ca);
    expect(issuerKeys.all(state).size).toBe(0);
    expect(command(recordAttempt, attempt)).toMatchObject({ ok: false, code: 'stale' });
    command(setIssuerKey, { ...ca, rotations: 1 });
    expect(issuerKeys.all(state).size).toBe(1);
  });

  it('stops at as many keys as a ring and a manifest hold', () => {
    const { command, rotation } = begin();
    const ring = new KeyRing([randomBytes(32)]);
    while (command(rotateKeys, rotation()).ok) ring.add(randomBytes(32));
    expect(ring.keys.length).toBe(LIMITS.dataKeys);
  });
});

it('removals leave rotations for rotate-keys, and revoke join tokens also without one', () => {
  const { state, apply, command, rotation, addTarget } = begin();
  apply({ type: 'setting.set', key: VERSION_SETTING, value: '15' });
  addTarget('vault');
  const target = targets.get(state, 'vault');
  while (command(rotateDataKey, { rotation: rotation().rotation }).ok);
  expect([keyRotations.all(state).size, targets.get(state, 'vault')]).toEqual([MAX_DATA_ROTATION, target]);
  const invitation = { id: 'one', key: 'k'.repeat(43), expiresAt: START + HOUR, usesLeft: 1 };
  apply({ type: 'invitation.add', invitation } as Draft);
  expect([command(rotateDataKey, {}), state.invitations.size]).toEqual([{ ok: true }, 0]);
  expect(command(rotateKeys, rotation())).toEqual({ ok: true });
});

it('recovery keys count only the rotations of all keys', () => {
  const keys = (kinds: string) =>
    [...kinds].map((kind) => (kind === 'd' ? asDataOnlyKey(randomBytes(32)) : randomBytes(32)));
  expect(['f', 'ddf', 'fddf', 'dfddf'].map((kinds) => lastFullRotation(keys(kinds)))).toEqual([0, 0, 3, 3]);
});

it('a cleared ring encrypts and opens nothing, also in a thread', () => {
  const ring = new KeyRing([randomBytes(32)]);
  const inThread = new Sealing(structuredClone(ring.keys));
  const chunk = inThread.seal(Buffer.from('data'));
  ring.clear();
  for (const use of [
    () => inThread.open(chunk),
    () => inThread.seal(chunk),
    () => encrypt(ring.keys, 'a', chunk),
    () => sealEnv(ring.keys, 'shop', { A: 'b' }),
  ])
    expect(use).toThrow('a witness does not have');
});

describe('a new data key', () => {
  const [old, next] = [randomBytes(32), randomBytes(32)];

  it('is used at once by whoever has the ring, also through a copy of its list as a thread gets', () => {
    const ring = new KeyRing([old]);
    const { keys } = ring;
    const inThread = new Sealing(structuredClone(keys));
    const before = inThread.seal(Buffer.from('before'));
    ring.add(next);
    const after = inThread.seal(Buffer.from('after'));
    expect([before, after].map((one) => inThread.open(one).toString())).toEqual(['before', 'after']);
    expect(() => new Sealing([old]).open(after)).toThrow('a data key that this machine does not have');
    expect(() => decrypt([old], 'a', encrypt(keys, 'a', Buffer.from('value')))).toThrow('another cluster');
  });

  it('encrypts only the variables that have changed, so that `up` restarts nothing else', () => {
    const stored = sealEnv([old], 'shop', { SAME: 'a', CHANGED: 'b' });
    const { SAME = '', ...changed } = sealEnv([next, old], 'shop', { SAME: 'a', CHANGED: 'c', NEW: 'a' }, stored);
    expect(SAME).toBe(stored.SAME);
    expect(openEnv([next], 'shop', changed)).toEqual({ CHANGED: 'c', NEW: 'a' });
  });
});

it("the Unix socket's audit entries do not push out those of the network", () => {
  const { state, command } = begin();
  const entry = (at: number, address: string) => ({
    ...{ id: `${at}`, at, address, user: 'u', role: 'admin' as const },
    ...{ node: 'n1', method: 'POST', path: '/v1/tasks', subject: '', status: 200 },
  });
  command(appendAudit, { entries: [entry(0, '192.0.2.1')] });
  for (let at = 1; at < 1.5 * ACCESS_LIMITS.auditEntries; at += 30)
    command(appendAudit, { entries: Array.from({ length: 30 }, (_, i) => entry(at + i, SOCKET_ADDRESS)) });
  expect(['0', '1'].map((id) => auditEntries.get(state, id)?.address)).toEqual(['192.0.2.1', undefined]);
});
