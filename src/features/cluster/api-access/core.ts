import { Type } from 'typebox';
import { watchClocks } from '#core/expiry.ts';
import type { LeaderController } from '#core/peer/controllers.ts';
import type { FeatureCore } from '#core/peer/feature.ts';
import { deleteInvitation, EXPIRY_VERSION } from '#core/state/apply-cluster.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { monoMs } from '#model/ids.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import {
  ACCESS_LIMITS,
  AuditEntry,
  includesRole,
  SecondFactor,
  SOCKET_ADDRESS,
  TokenRecord,
  USER_LIMITS,
  UserRecord,
} from './model.ts';

// Not exported with backups: a restore would bring revoked tokens, removed users and old passwords back.
export const users = defineRecord({ prefix: 'user', schema: UserRecord });
export const secondFactors = defineRecord({
  prefix: 'second-factor',
  schema: SecondFactor,
});
export const apiTokens = defineRecord({ prefix: 'api-token', schema: TokenRecord });
export const auditEntries = defineRecord({ prefix: 'audit', schema: AuditEntry });

export const isExpired = ({ expiresAt }: Pick<TokenRecord, 'expiresAt'>, now: number): boolean =>
  expiresAt !== null && expiresAt <= now;

/** Whether the session's user was changed or removed after it was opened. */
export const isOutdated = (
  state: ClusterState,
  { name, userStamp }: Pick<TokenRecord, 'name' | 'userStamp'>,
): boolean => userStamp !== undefined && users.get(state, name)?.stamp !== userStamp;

const latestExpiryFirst = (a: TokenRecord, b: TokenRecord): number =>
  (b.expiresAt ?? 0) - (a.expiresAt ?? 0) || (a.id < b.id ? -1 : 1);

export const createToken = defineCommand({
  name: 'api-token.create',
  schema: TokenRecord,
  apply: (change, token) => {
    if (apiTokens.get(change.state, token.id) !== undefined) return OK;
    const all = [...apiTokens.all(change.state).values()];
    const related = all.filter(
      ({ kind, parent, userStamp }) => kind === token.kind && parent === token.parent && userStamp === token.userStamp,
    );
    const siblings = related.filter((other) => !isExpired(other, change.at));
    if (token.kind === 'token') {
      if (siblings.some(({ name }) => name === token.name))
        return refused('already_exists', 'it exists; revoke it first, or choose another name');
      if (users.get(change.state, token.name)) return refused('already_exists', 'a user has that name; choose another');
      if (siblings.length >= ACCESS_LIMITS.tokens)
        return refused('limit', `the limit of ${ACCESS_LIMITS.tokens} tokens is reached; revoke unused ones`);
      addEvent(change, 'api-token.created', token.name, `${token.role} token created by ${token.createdBy}`);
    } else {
      if (token.parent !== undefined && apiTokens.get(change.state, token.parent) === undefined)
        return refused('refused', 'its token was revoked');
      if (isOutdated(change.state, token)) return refused('refused', 'its user was changed');
      siblings.sort((a, b) => b.createdAt - a.createdAt || (a.id < b.id ? -1 : 1));
      for (const { id } of siblings.slice(ACCESS_LIMITS.sessionsPerToken - 1)) apiTokens.delete(change, id);
    }
    const hasExpired = (other: TokenRecord): boolean => isExpired(other, change.at);
    // The proposer's clock may be wrong, so the controller deletes what has expired. This only bounds how many wait for it.
    const dropped = logHasReached(change.state, EXPIRY_VERSION)
      ? related.filter(hasExpired).sort(latestExpiryFirst).slice(ACCESS_LIMITS.tokens)
      : all.filter(hasExpired);
    for (const { id } of dropped) apiTokens.delete(change, id);
    apiTokens.put(change, token.id, token);
    return OK;
  },
});

/** On a machine alone, this is the time to correct a clock that has jumped ahead. */
const EXPIRED_KEPT_MS = 86_400_000;
const EXPIRY_EVERY_MS = 60_000;
const EXPIRED_AT_ONCE = 200;
const Ids = Type.Array(Str(128), { maxItems: EXPIRED_AT_ONCE });

const deleteExpired = defineCommand({
  name: 'credentials.expire',
  leaderOnly: true,
  schema: Closed({ tokens: Ids, invitations: Ids }),
  apply: (change, { tokens, invitations }) => {
    for (const id of tokens) apiTokens.delete(change, id);
    for (const id of invitations) deleteInvitation(change, id);
    return OK;
  },
});

const expiry: LeaderController = {
  name: 'credential-expiry',
  isActive: (state) => apiTokens.all(state).size + state.invitations.size > 0,
  create: () => {
    const believedAgeMs = watchClocks('any');
    let wakeAt = monoMs(0);
    return (ctx, now) => {
      if (now < wakeAt) return { wakeAt };
      wakeAt = monoMs(now + EXPIRY_EVERY_MS);
      if (believedAgeMs(ctx, now) < EXPIRED_KEPT_MS) return { wakeAt };
      const expiredOf = (all: Iterable<Pick<TokenRecord, 'id' | 'expiresAt'>>): string[] =>
        [...all].flatMap((one) => (isExpired(one, ctx.wall - EXPIRED_KEPT_MS) ? one.id : [])).slice(0, EXPIRED_AT_ONCE);
      const [tokens, invitations] = [
        expiredOf(apiTokens.all(ctx.state).values()),
        expiredOf(ctx.state.invitations.values()),
      ];
      if (tokens.length + invitations.length === 0) return { wakeAt };
      return { wakeAt, commands: [deleteExpired.create({ by: ctx.self, at: ctx.wall }, { tokens, invitations })] };
    };
  },
};

function revoke(change: Change, id: string): void {
  const token = apiTokens.get(change.state, id);
  if (token?.kind === 'token') addEvent(change, 'api-token.revoked', token.name, `${token.role} token revoked`);
  for (const one of [...apiTokens.all(change.state).values()])
    if (one.id === id || one.parent === id) apiTokens.delete(change, one.id);
}

export const revokeToken = defineCommand({
  name: 'api-token.revoke',
  schema: Closed({ id: TokenRecord.properties.id }),
  apply: (change, { id }) => {
    revoke(change, id);
    return OK;
  },
});

/** Revokes the tokens that a user has created, and those that were created with them. */
function revokeTokensOf(change: Change, user: string): void {
  if (!logHasReached(change.state, 15)) return;
  const tokens = [...apiTokens.all(change.state).values()].filter(({ kind }) => kind === 'token');
  // The events must have the same order on every peer.
  tokens.sort((a, b) => (a.id < b.id ? -1 : 1));
  const creators = new Set([user]);
  for (const creator of creators)
    for (const { id, name } of tokens.filter(({ createdBy }) => createdBy === creator)) {
      revoke(change, id);
      creators.add(name);
    }
}

function endOutdatedSessions(change: Change): void {
  for (const one of [...apiTokens.all(change.state).values()])
    if (isOutdated(change.state, one)) apiTokens.delete(change, one.id);
}

const OptionalId = Type.Optional(TokenRecord.properties.id);

/** Stores a user with a new `stamp`, and ends all their sessions but `keepSession`. */
function storeUser(change: Change, user: UserRecord, keepSession = ''): void {
  users.put(change, user.name, user);
  const kept = apiTokens.get(change.state, keepSession);
  if (kept) apiTokens.put(change, kept.id, { ...kept, userStamp: user.stamp });
  endOutdatedSessions(change);
}

/** Adds a user, or changes the one whose `stamp` is `replaces` and ends all their sessions but `keepSession`. */
export const putUser = defineCommand({
  name: 'user.put',
  schema: Closed({ user: UserRecord, replaces: OptionalId, keepSession: OptionalId }),
  apply: (change, { user, replaces, keepSession }) => {
    const { state } = change;
    const before = users.get(state, user.name);
    if (before?.stamp === user.stamp) return OK;
    if (replaces === undefined) {
      // The audit log could not tell a user from a token of the same name.
      const tokens = [...apiTokens.all(state).values()].filter((one) => !isExpired(one, change.at));
      if (before || tokens.some(({ name }) => name === user.name))
        return refused('already_exists', 'a user or an API token has that name; choose another');
      if (users.all(state).size >= USER_LIMITS.users)
        return refused('limit', `the limit of ${USER_LIMITS.users} users is reached; remove unused ones`);
    } else if (before?.stamp !== replaces) return refused('stale', 'another change came first; try again');
    storeUser(change, user, keepSession);
    if (before && !includesRole(user.role, before.role)) revokeTokensOf(change, user.name);
    const what = before?.role === user.role ? 'a new password' : `the role ${user.role}`;
    addEvent(change, before ? 'user.changed' : 'user.added', user.name, `user has ${what}`);
    return OK;
  },
});

export const removeUser = defineCommand({
  name: 'user.remove',
  schema: Closed({ name: UserRecord.properties.name }),
  apply: (change, { name }) => {
    if (users.get(change.state, name)) {
      addEvent(change, 'user.removed', name, 'user removed');
      revokeTokensOf(change, name);
    }
    users.delete(change, name);
    if (secondFactors.get(change.state, name)) secondFactors.delete(change, name);
    endOutdatedSessions(change);
    return OK;
  },
});

const { name: UserName, stamp: RandomId } = UserRecord.properties;

/** Sets or removes the second factor of the user whose `stamp` is `replaces`, and ends all their sessions but `keepSession`. */
export const setSecondFactor = defineCommand({
  name: 'user.set-second-factor',
  schema: Closed({
    name: UserName,
    replaces: RandomId,
    stamp: RandomId,
    factor: Type.Optional(SecondFactor),
    keepSession: OptionalId,
  }),
  apply: (change, { name, replaces, stamp, factor, keepSession }) => {
    const user = users.get(change.state, name);
    if (user?.stamp === stamp) return OK;
    if (user?.stamp !== replaces) return refused('stale', 'another change came first; try again');
    if (factor) secondFactors.put(change, name, factor);
    else secondFactors.delete(change, name);
    storeUser(change, { ...user, stamp }, keepSession);
    addEvent(change, 'user.changed', name, `user has ${factor ? 'a' : 'no'} second factor now`);
    return OK;
  },
});

/** Uses up an app's code, which is known by its time step, or a recovery code. `attempt` recognises a repeated command. */
export const useCode = defineCommand({
  name: 'user.use-code',
  schema: Closed({ name: UserName, attempt: RandomId, code: Type.Union([SecondFactor.properties.lastStep, Str(64)]) }),
  apply: (change, { name, attempt, code }) => {
    const factor = secondFactors.get(change.state, name);
    if (factor?.lastAttempt === attempt) return OK;
    const isStep = typeof code === 'number';
    if (!factor || (isStep ? code <= factor.lastStep : !factor.recoveryHashes.includes(code)))
      return refused('stale', 'the code was used already');
    const recoveryHashes = factor.recoveryHashes.filter((one) => one !== code);
    secondFactors.put(change, name, {
      ...factor,
      recoveryHashes,
      lastAttempt: attempt,
      ...(isStep && { lastStep: code }),
    });
    if (!isStep)
      addEvent(change, 'user.changed', name, `user used a recovery code, and has ${recoveryHashes.length} left`);
    return OK;
  },
});

export const oldestFirst = (a: AuditEntry, b: AuditEntry): number => a.at - b.at || (a.id < b.id ? -1 : 1);

export const appendAudit = defineCommand({
  name: 'audit.append',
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

export const apiAccessCore: FeatureCore = {
  records: [apiTokens, auditEntries, users, secondFactors],
  commands: [createToken, revokeToken, appendAudit, putUser, removeUser, deleteExpired, setSecondFactor, useCode],
  controllers: [expiry],
};
