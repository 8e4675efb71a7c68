import { hash, randomBytes, timingSafeEqual } from 'node:crypto';
import { setTimeout as delay } from 'node:timers/promises';
import { type Static, Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { setNewest } from '#model/set-newest.ts';
import { expectOk } from '#services/api/context.ts';
import { quorumOf } from '#services/api/quorum.ts';
import type { FeatureContext } from '#features/context.ts';
import { apiTokens, createToken, isExpired, isOutdated, revokeToken, users } from './core.ts';
import {
  ACCESS_LIMITS,
  type Device,
  Identity,
  type IssuedToken,
  TokenRecord,
  type TokenRole,
  USER_LIMITS,
  type UserRecord,
  userName,
} from './model.ts';
import { Passwords } from './passwords.ts';

/** Who makes a request. The user of the Unix socket has no id. */
export const Principal = Type.Object({
  ...Identity.properties,
  ...Type.Partial(Type.Pick(TokenRecord, ['id', 'kind', 'parent', 'userStamp'])).properties,
  /** A session that is opened for this principal lasts 30 days. */
  stay: Type.Optional(Type.Boolean()),
});
export type Principal = Static<typeof Principal>;

/** webhooks.ts needs a token to be longer than 64 bytes. */
export const TOKEN_FORMAT = /^torg_([0-9a-f]{16})_[\w-]{43}$/;
const CATCH_UP_MS = 2000;

export const unauthorized = (message: string): TaskOrgError =>
  new TaskOrgError('unauthorized', message, {
    hint: 'on a peer, task-org ui gives a sign-in link and task-org api-token create gives a token',
  });

/** Tokens, sessions and sign-in links. All are 256 random bits, so a fast hash is enough. */
export class Credentials {
  readonly passwords = new Passwords();
  readonly #ctx: Pick<FeatureContext, 'driver' | 'clock'>;
  /** By the hash of their code. */
  readonly #links = new Map<string, { readonly principal: Principal; readonly expiresAt: number }>();
  /** Sessions that could not be replicated: the page must open without a quorum too. */
  readonly #localSessions = new Map<string, TokenRecord>();

  constructor(ctx: Pick<FeatureContext, 'driver' | 'clock'>) {
    this.#ctx = ctx;
  }

  /** Undefined once it has expired or was revoked. */
  active(id: string): TokenRecord | undefined {
    const record = apiTokens.get(this.#ctx.driver.peer.state(), id) ?? this.#localSessions.get(id);
    if (record === undefined || isExpired(record, this.#ctx.clock.wall())) return undefined;
    if (isOutdated(this.#ctx.driver.peer.state(), record)) return undefined;
    return record.parent === undefined || this.active(record.parent) ? record : undefined;
  }

  list(): TokenRecord[] {
    return [...apiTokens.all(this.#ctx.driver.peer.state()).keys(), ...this.#localSessions.keys()]
      .flatMap((id) => this.active(id) ?? [])
      .sort((a, b) => a.createdAt - b.createdAt);
  }

  find(token: string): TokenRecord | undefined {
    const record = this.active(TOKEN_FORMAT.exec(token)?.[1] ?? '');
    return record && timingSafeEqual(Buffer.from(record.hash), Buffer.from(hash('sha256', token))) ? record : undefined;
  }

  /** Like `find`, but also finds a token that another peer issued a moment ago. Throws unauthorized. */
  async verify(token: string): Promise<TokenRecord> {
    if (!this.find(token) && TOKEN_FORMAT.test(token)) await this.catchUp();
    const record = this.find(token);
    if (!record) throw unauthorized('the token is wrong, expired or revoked');
    return record;
  }

  /** Throws not_found. */
  async user(name: string): Promise<UserRecord> {
    await this.catchUp();
    const user = users.get(this.#ctx.driver.peer.state(), userName(name));
    if (!user) throw new TaskOrgError('not_found', `there is no user ${name}`, { hint: 'task-org user ls' });
    return user;
  }

  /** Throws unauthorized, rate_limited or busy, whether or not the user exists. */
  async verifyPassword(typedName: string, password: unknown, address: string): Promise<UserRecord> {
    await this.catchUp();
    const name = userName(typedName);
    const user = users.get(this.#ctx.driver.peer.state(), name);
    // Strangers cannot use up the guesses of an address at which the user is signed in. A new password lifts a block.
    const isKnown = this.list().some((one) => one.userStamp && one.name === name && one.device?.address === address);
    const allowance = JSON.stringify([name, user?.stamp, isKnown]);
    if (!(await this.passwords.matches(password, allowance, user?.password)) || !user)
      throw new TaskOrgError('unauthorized', 'the user name or the password is wrong');
    return user;
  }

  /** For a change of the principal's own user, whose present session stays. Throws refused or forbidden. */
  async confirmPassword(
    { id, name, userStamp }: Principal,
    password: unknown,
  ): Promise<{ user: UserRecord; keepSession: string }> {
    if (!id || !userStamp)
      throw new TaskOrgError('refused', 'you are not signed in as a user', { hint: 'see task-org user --help' });
    const user = await this.user(name);
    if (user.stamp !== userStamp) throw unauthorized('the user was changed meanwhile');
    if (!(await this.passwords.matches(password, `change ${userStamp}`, user.password)))
      throw new TaskOrgError('forbidden', 'the current password is wrong');
    return { user, keepSession: id };
  }

  async catchUp(): Promise<void> {
    const { driver } = this.#ctx;
    if (quorumOf(driver.peer).ok) await Promise.race([driver.readCurrent(), delay(CATCH_UP_MS, 0, { ref: false })]);
  }

  async issue(identity: Identity, createdBy: string): Promise<IssuedToken> {
    const { record, token } = this.#generate({ ...identity, kind: 'token', createdBy });
    expectOk(await this.#ctx.driver.propose(createToken.create(this.#meta(), record)), `token ${record.name}`);
    return { ...record, token };
  }

  async revoke({ id, name }: TokenRecord): Promise<void> {
    if (this.#localSessions.delete(id)) return;
    expectOk(await this.#ctx.driver.propose(revokeToken.create(this.#meta(), { id })), `revoke ${name}`);
    await this.catchUp();
  }

  createLink(
    issuer: Principal,
    role: TokenRole,
    lifetimeMs = ACCESS_LIMITS.linkMs,
  ): { code: string; expiresAt: number } {
    const code = randomBytes(32).toString('base64url');
    const expiresAt = this.#ctx.clock.wall() + lifetimeMs;
    setNewest(this.#links, hash('sha256', code), { principal: { ...issuer, role }, expiresAt }, ACCESS_LIMITS.links);
    return { code, expiresAt };
  }

  redeemLink(code: string): Principal {
    const key = hash('sha256', code);
    const link = this.#links.get(key);
    this.#links.delete(key);
    if (!link || isExpired(link, this.#ctx.clock.wall()) || (link.principal.id && !this.active(link.principal.id)))
      throw unauthorized('the sign-in link was used already, has expired, or is for another peer');
    return link.principal;
  }

  /** A session never outlasts the principal. One that another session opens is its sibling, so both count towards one limit. */
  async openSession(principal: Principal, device?: Device): Promise<IssuedToken> {
    const { driver, clock } = this.#ctx;
    const { name, role, expiresAt, stacks, userStamp } = principal;
    const parent = principal.kind === 'session' ? principal.parent : principal.id;
    const lifetimeMs = principal.stay ? USER_LIMITS.stayMs : ACCESS_LIMITS.sessionMs;
    const generate = () =>
      this.#generate({
        kind: 'session',
        name,
        role,
        ...(stacks && { stacks }),
        createdBy: name,
        expiresAt: Math.min(clock.wall() + lifetimeMs, expiresAt ?? Number.POSITIVE_INFINITY),
        ...(parent !== undefined && { parent }),
        ...(userStamp && { userStamp }),
        ...(device && { device }),
      });
    if (quorumOf(driver.peer).ok) {
      const { record, token } = generate();
      const answer = await driver.propose(createToken.create(this.#meta(), record));
      if (answer.ok && answer.result.ok) return { ...record, token };
    }
    if (isOutdated(driver.peer.state(), principal)) throw unauthorized('the user was changed meanwhile');
    // A new secret: the proposal may still commit later.
    const { record, token } = generate();
    setNewest(this.#localSessions, record.id, record, ACCESS_LIMITS.sessionsPerToken);
    return { ...record, token };
  }

  #generate(fields: Omit<TokenRecord, 'id' | 'hash' | 'createdAt'>): { record: TokenRecord; token: string } {
    const id = randomBytes(8).toString('hex');
    const token = `torg_${id}_${randomBytes(32).toString('base64url')}`;
    return { token, record: { ...fields, id, hash: hash('sha256', token), createdAt: this.#ctx.clock.wall() } };
  }

  #meta() {
    return { by: this.#ctx.driver.peer.self, at: this.#ctx.clock.wall() };
  }
}
