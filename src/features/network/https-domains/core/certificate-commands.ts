import { Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { keyRotations } from '#core/state/key-rotations.ts';
import { splitKey } from '#core/state/keys.ts';
import { OK, refused } from '#core/state/results.ts';
import type { Change } from '#core/state/types.ts';
import { Closed, Str, Whole } from '#model/record-schemas.ts';
import { ACCOUNT, basisDigest, basisOf, planCertificates } from './certificate-plan.ts';
import { Certificate, certificates, IssuerKey, issuerKeys, Order, orders, ownCertificates } from './certificates.ts';

const MAX_OWN = 100;

/** Without `order`, the attempt has succeeded. */
export const recordAttempt = defineCommand({
  name: 'certificate.attempt',
  leaderOnly: true,
  schema: Closed({
    name: Str(256),
    basis: Str(128),
    order: Type.Optional(Order),
    certificate: Type.Optional(Certificate),
  }),
  apply: (change, { name, basis, order, certificate }) => {
    const before = basisOf(change.state, name);
    if (basisDigest(before) !== basis) return refused('stale', 'its records have changed');
    if (order) orders.put(change, name, order);
    else orders.delete(change, name);
    if (order?.failure && order.failure.kind !== before.order?.failure?.kind) {
      const what = name === ACCOUNT ? "the CA's account was not updated" : `no new certificate for ${name}`;
      addEvent(change, 'certificate.failed', name, `${what}: ${order.failure.message}`);
    }
    if (certificate) {
      certificates.put(change, name, certificate);
      const verb = before.chain === null ? 'issued' : 'renewed';
      addEvent(change, `certificate.${verb}`, name, `certificate for ${name} ${verb} by ${certificate.issuer}`);
    }
    return OK;
  },
});

/** An issuer keeps its first key. A key that was created before the latest rotation is ignored. */
export const setIssuerKey = defineCommand({
  name: 'certificate.set-key',
  leaderOnly: true,
  schema: Closed({
    id: Type.Union([Type.Literal('account'), Type.Literal('ca')]),
    key: IssuerKey,
    rotations: Type.Optional(Whole(1)),
  }),
  apply: (change, { id, key, rotations = 0 }) => {
    if (rotations !== keyRotations.all(change.state).size) return OK;
    if ((issuerKeys.get(change.state, id) ?? key).public === key.public) issuerKeys.put(change, id, key);
    return OK;
  },
});

/** Deletes those of the records that are still obsolete. */
export const pruneCertificates = defineCommand({
  name: 'certificate.prune',
  leaderOnly: true,
  schema: Closed({ keys: Type.Array(Str(512), { maxItems: 100 }) }),
  apply: (change, { keys }) => {
    const { obsolete } = planCertificates(change.state, change.at);
    for (const { prefix, id } of keys.filter((key) => obsolete.includes(key)).map(splitKey))
      [certificates, ownCertificates, orders].find((table) => table.prefix === prefix)?.delete(change, id);
    return OK;
  },
});

export function clearFailures(change: Change, only?: string): void {
  for (const [name, { failure, ...order }] of orders.all(change.state))
    if (failure && (only ?? name) === name) orders.put(change, name, { ...order, rejections: 0 });
}

export const retryOrders = defineCommand({
  name: 'certificate.retry',
  schema: Closed({ name: Type.Optional(Str(256)) }),
  apply: (change, { name }) => {
    clearFailures(change, name);
    return OK;
  },
});

/** Without `certificate`, removes it. */
export const setOwnCertificate = defineCommand({
  name: 'certificate.set-own',
  schema: Closed({ id: Str(256), certificate: Type.Optional(Certificate) }),
  apply: (change, { id, certificate }) => {
    const all = ownCertificates.all(change.state);
    const { names } = certificate ?? all.get(id) ?? {};
    if (names === undefined)
      return refused('not_found', 'none of your own has this id; see task-org domain certificate ls');
    if (!all.has(id) && all.size >= MAX_OWN)
      return refused('limit', `a cluster has at most ${MAX_OWN}; remove one first`);
    if (certificate) ownCertificates.put(change, id, certificate);
    else ownCertificates.delete(change, id);
    const verb = certificate ? 'added' : 'removed';
    addEvent(change, `certificate.${verb}`, id, `own certificate ${id} for ${names[0]} ${verb}`);
    return OK;
  },
});

export const CERTIFICATE_COMMANDS = [recordAttempt, setIssuerKey, pruneCertificates, retryOrders, setOwnCertificate];
