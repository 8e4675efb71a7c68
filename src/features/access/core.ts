import { Type } from 'typebox';
import type { FeatureCore } from '../../core/peer/feature.ts';
import { addEvent } from '../../core/state/change.ts';
import { defineCommand, defineRecord } from '../../core/state/descriptors.ts';
import { OK, refused } from '../../core/state/results.ts';
import { Closed } from '../../model/record-schemas.ts';
import { ACCESS_LIMITS, AuditEntry, SOCKET_ADDRESS, TokenRecord } from './model.ts';

// Not exported with backups: a restore would bring revoked tokens back.
export const apiTokens = defineRecord({ prefix: 'api-token', schema: TokenRecord, since: 8 });
export const auditEntries = defineRecord({ prefix: 'audit', schema: AuditEntry, since: 8 });

export const isExpired = ({ expiresAt }: Pick<TokenRecord, 'expiresAt'>, now: number): boolean =>
  expiresAt !== null && expiresAt <= now;

export const createToken = defineCommand({
  name: 'api-token.create',
  since: 8,
  schema: TokenRecord,
  apply: (change, token) => {
    if (apiTokens.get(change.state, token.id) !== undefined) return OK;
    const all = [...apiTokens.all(change.state).values()];
    const siblings = all.filter(
      (other) => other.kind === token.kind && other.parent === token.parent && !isExpired(other, change.at),
    );
    if (token.kind === 'token') {
      if (siblings.some(({ name }) => name === token.name))
        return refused('already_exists', 'it exists; revoke it first, or choose another name');
      if (siblings.length >= ACCESS_LIMITS.tokens)
        return refused('limit', `the limit of ${ACCESS_LIMITS.tokens} tokens is reached; revoke unused ones`);
      addEvent(change, 'api-token.created', token.name, `${token.role} token created by ${token.createdBy}`);
    } else {
      if (token.parent !== undefined && apiTokens.get(change.state, token.parent) === undefined)
        return refused('refused', 'its token was revoked');
      siblings.sort((a, b) => b.createdAt - a.createdAt || (a.id < b.id ? -1 : 1));
      for (const { id } of siblings.slice(ACCESS_LIMITS.sessionsPerToken - 1)) apiTokens.delete(change, id);
    }
    for (const other of all) if (isExpired(other, change.at)) apiTokens.delete(change, other.id);
    apiTokens.put(change, token.id, token);
    return OK;
  },
});

export const revokeToken = defineCommand({
  name: 'api-token.revoke',
  since: 8,
  schema: Closed({ id: TokenRecord.properties.id }),
  apply: (change, { id }) => {
    const token = apiTokens.get(change.state, id);
    if (token?.kind === 'token') addEvent(change, 'api-token.revoked', token.name, `${token.role} token revoked`);
    for (const one of [...apiTokens.all(change.state).values()])
      if (one.id === id || one.parent === id) apiTokens.delete(change, one.id);
    return OK;
  },
});

export const oldestFirst = (a: AuditEntry, b: AuditEntry): number => a.at - b.at || (a.id < b.id ? -1 : 1);

export const appendAudit = defineCommand({
  name: 'audit.append',
  since: 8,
  schema: Closed({ entries: Type.Array(AuditEntry, { maxItems: ACCESS_LIMITS.auditBatch }) }),
  apply: (change, { entries }) => {
    for (const entry of entries) auditEntries.put(change, entry.id, entry);
    const byOrigin = Map.groupBy(auditEntries.all(change.state).values(), ({ address }) => address === SOCKET_ADDRESS);
    // The slack keeps the sort rare.
    for (const all of byOrigin.values())
      if (all.length > ACCESS_LIMITS.auditEntries + 100)
        for (const { id } of all.sort(oldestFirst).slice(0, -ACCESS_LIMITS.auditEntries))
          auditEntries.delete(change, id);
    return OK;
  },
});

export const accessCore: FeatureCore = {
  records: [apiTokens, auditEntries],
  commands: [createToken, revokeToken, appendAudit],
};
