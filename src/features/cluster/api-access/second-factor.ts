import { hash, randomBytes } from 'node:crypto';
import { TaskOrgError } from '#model/errors.ts';
import { setNewest } from '#model/set-newest.ts';
import { type ApiContext, metaOf } from '#services/api/context.ts';
import { quorumOf } from '#services/api/quorum.ts';
import { decrypt, encrypt } from '#features/applications/secrets/restore.ts';
import { secondFactors, useCode } from './core.ts';
import { type NewSecret, type SecondFactor, USER_LIMITS } from './model.ts';
import { createAttemptLimit } from './rate-limit.ts';

// Time-based one-time passwords (RFC 6238) as authenticator apps expect them: SHA-1, six digits and steps of 30 s.

const contextOf = (name: string): string => `second factor of user ${name}`;
/** Apps and the recovery codes show groups of characters. */
const normalized = (code: string): string => code.normalize('NFKC').replace(/[\s-]/g, '').toLowerCase();
/** A recovery code is 80 random bits, so a fast hash is enough. */
const hashOf = (code: string): string => hash('sha256', normalized(code));

const wrongCode = (): TaskOrgError =>
  new TaskOrgError('forbidden', 'the code is wrong or was used already', {
    hint: "wait for the app's next code, and check that the phone and this machine have the right time; or use another recovery code",
  });

export const isCodeMissing = (error: unknown): boolean =>
  error instanceof TaskOrgError && error.details.some(({ path }) => path === 'otp');

export class SecondFactors {
  readonly #api: ApiContext;
  readonly #countGuess = createAttemptLimit(
    () => performance.now(),
    USER_LIMITS.codeGuesses,
    USER_LIMITS.codeGuessWindowMs,
  );
  /** By the user's `stamp`: the last time step that this peer accepted, which the records lack if there was no quorum. */
  readonly #usedHere = new Map<string, number>();

  constructor(api: ApiContext) {
    this.#api = api;
  }

  async newSecret(name: string): Promise<NewSecret> {
    const totp = new (await import('otpauth')).TOTP({ issuer: 'task-org', label: name });
    return { secret: totp.secret.base32, uri: totp.toString() };
  }

  /** Throws forbidden unless `code` shows that an app has the secret. */
  async create(name: string, secret: string, code: string): Promise<{ factor: SecondFactor; recoveryCodes: string[] }> {
    const lastStep = await this.#stepOf(secret, code);
    if (lastStep === undefined) throw wrongCode();
    const recoveryCodes = Array.from({ length: USER_LIMITS.recoveryCodes }, () =>
      randomBytes(10)
        .toString('hex')
        .replace(/(.{5})(?=.)/g, '$1-'),
    );
    const sealed = encrypt(this.#api.dataKeys, contextOf(name), Buffer.from(secret));
    return { recoveryCodes, factor: { sealed, lastStep, lastAttempt: '', recoveryHashes: recoveryCodes.map(hashOf) } };
  }

  /** Uses up the code, if the user has a second factor. Call it only after the right password, so that strangers cannot block it. */
  async verify({ name, stamp }: { name: string; stamp: string }, code = ''): Promise<void> {
    const { driver, dataKeys } = this.#api;
    const factor = secondFactors.get(driver.peer.state(), name);
    if (factor === undefined) return;
    if (code === '')
      throw new TaskOrgError('unauthorized', 'this user has a second factor', {
        details: [{ path: 'otp', message: "enter the app's code, or a recovery code" }],
      });
    if (factor.recoveryHashes.includes(hashOf(code))) {
      if (await this.#use(name, hashOf(code))) return;
      throw new TaskOrgError('no_master', 'a recovery code cannot be used without a quorum', {
        hint: "use the app's code, or run task-org ui on a machine",
      });
    }
    const refund = this.#countGuess(stamp);
    const step = await this.#stepOf(decrypt(dataKeys, contextOf(name), factor.sealed).toString(), code);
    if (step === undefined || step <= Math.max(factor.lastStep, this.#usedHere.get(stamp) ?? 0)) throw wrongCode();
    setNewest(this.#usedHere, stamp, step, USER_LIMITS.users);
    // The page must open without a quorum too.
    await this.#use(name, step);
    refund();
  }

  /** Resolves with false if the use could not be recorded. Throws forbidden if another use came first. */
  async #use(name: string, code: number | string): Promise<boolean> {
    const { driver } = this.#api;
    if (!quorumOf(driver.peer).ok) return false;
    const attempt = randomBytes(8).toString('hex');
    const answer = await driver.propose(useCode.create(metaOf(this.#api), { name, attempt, code }));
    if (answer.ok && !answer.result.ok) throw wrongCode();
    return answer.ok;
  }

  /** The time step of a right code. It may be one before or after the present one. */
  async #stepOf(secret: string, code: string): Promise<number | undefined> {
    const token = normalized(code);
    if (!/^\d{6}$/.test(token)) return undefined;
    const totp = new (await import('otpauth')).TOTP({ secret });
    const timestamp = this.#api.clock.wall();
    const delta = totp.validate({ token, timestamp, window: 1 });
    return delta === null ? undefined : totp.counter({ timestamp }) + delta;
  }
}
