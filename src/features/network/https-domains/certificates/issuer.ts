import { createPublicKey, generateKeyPairSync, hash } from 'node:crypto';
import type { Client } from 'acme-client';
import { isMasterWithKey } from '#services/master-with-key.ts';
import { keyRotations } from '#core/state/key-rotations.ts';
import { digestOf } from '#core/state/stable.ts';
import type { CommandDescriptor } from '#core/state/types.ts';
import { pollUntil } from '#driver/retry.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf } from '#services/api/context.ts';
import { loadClusterCa } from '#features/cluster/api-access/service.ts';
import { pruneCertificates, recordAttempt, setIssuerKey } from '../core/certificate-commands.ts';
import {
  ACCOUNT,
  acmeUrlOf,
  afterFailure,
  type Basis,
  basisDigest,
  basisOf,
  contactOf,
  type Issuer,
  planCertificates,
  renewalTime,
  usesDns,
} from '../core/certificate-plan.ts';
import {
  accountThumbprint,
  type Certificate,
  challengeName,
  type IssuerKey,
  issuerKeys,
  type Order,
} from '../core/certificates.ts';
import { hookOutcome } from '../core/hook.ts';
import { type DomainSettings, settingsOf } from '../model.ts';
import type { AskProxies } from '../service/reports.ts';
import { OrderFailure, type Problem, refusal, txtFailure, unreachable, validationFailure } from './causes.ts';
import { bindingOf, providerVariables, UnusableSecret } from './credentials.ts';
import { addressesOf, findTxt, type OpenResolver, openResolver, propagationMs } from './dns.ts';
import { readKeyPair } from './key-pair.ts';
import { privateKeyOf, sealKey } from './keys.ts';
import type { Publish } from './provider.ts';

const MAX_RUNNING = { acme: 4, cluster: 16 } as const;
const PROXY_WAIT_MS = 30_000;
const HOOK_WAIT_MS = { name: 30_000, challenge: 300_000 } as const;
/** A master that cannot see public DNS waits this long for a TXT record, and then asks the CA anyway. */
const UNSEEN_TXT_WAIT_MS = 120_000;
const TXT_POLL_MS = 2000;
/** After an error that could not be recorded. */
const ERROR_PAUSE_MS = 30_000;
const NO_HOOK =
  'nothing publishes its DNS challenge; use task-org domain configure with --dns-provider or --hook, add your own certificate, or give the domain issuer: cluster';
const HOOK_FAILED = "the hook has not published the DNS challenge; see its task's logs, then run task-org domain retry";

const newKey = (): string =>
  generateKeyPairSync('ec', { namedCurve: 'P-256' }).privateKey.export({ type: 'pkcs8', format: 'pem' }).toString();

/** Obtains the certificates that are due while this peer is the master. All progress is in the records. */
export class CertificateIssuer {
  readonly #api: ApiContext;
  readonly #askProxies: AskProxies;
  readonly #publish: Publish;
  readonly #openResolver: OpenResolver;
  readonly #running = new Map<string, Issuer>();
  #session: { readonly digest: string; readonly client: Promise<Client> } | undefined;
  #firstProxyAt: number | undefined;
  #pausedUntil = 0;
  #isStopped = false;

  constructor(api: ApiContext, askProxies: AskProxies, publish: Publish, resolver: OpenResolver = openResolver) {
    this.#api = api;
    this.#askProxies = askProxies;
    this.#publish = publish;
    this.#openResolver = resolver;
  }

  /** Starts what is due, without waiting for it. Call it regularly, one call at a time. Never throws. */
  async step(): Promise<void> {
    const { clock } = this.#api;
    if (!this.#isMaster() || clock.mono() < this.#pausedUntil) return;
    try {
      const { due, obsolete } = planCertificates(this.#state(), clock.wall());
      if (obsolete.length > 0) await this.#commit(pruneCertificates, { keys: obsolete.slice(0, 100) });
      if (due.size === 0) this.#firstProxyAt = undefined;
      const settings = settingsOf(this.#state());
      for (const issuer of ['cluster', 'acme'] as const) {
        // Some providers keep one TXT record for a name and its wildcard, or for a whole account.
        const limit = issuer === 'acme' && settings.dnsProvider ? 1 : MAX_RUNNING[issuer];
        const free = limit - [...this.#running.values()].filter((one) => one === issuer).length;
        const names = [...due.keys()]
          .filter((name) => due.get(name) === issuer && !this.#running.has(name))
          .slice(0, Math.max(0, free));
        const needsProxies = issuer === 'acme' && names.some((name) => !usesDns(settings, name));
        if (needsProxies && !(await this.#proxiesAnswer())) continue;
        for (const name of names) {
          this.#running.set(name, issuer);
          void this.#attempt(name, issuer)
            .catch((error: unknown) => this.#onError(error))
            .finally(() => this.#running.delete(name));
        }
      }
    } catch (error) {
      this.#onError(error);
    }
  }

  stop(): void {
    this.#isStopped = true;
  }

  #state() {
    return this.#api.driver.peer.state();
  }

  #isMaster(): boolean {
    return !this.#isStopped && isMasterWithKey(this.#api);
  }

  #onError(error: unknown): void {
    const { code, message } = toTaskOrgError(error);
    if (code === 'aborted' || !this.#isMaster()) return;
    this.#pausedUntil = this.#api.clock.mono() + ERROR_PAUSE_MS;
    this.#api.log.warn({ error: message }, 'could not obtain a certificate');
  }

  #commit<T>(command: CommandDescriptor<T>, body: T): Promise<void> {
    return commitAndApply(this.#api, 'certificates', command.create(metaOf(this.#api), body));
  }

  #rotations(): { rotations?: number } {
    const { size } = keyRotations.all(this.#state());
    return size > 0 ? { rotations: size } : {};
  }

  async #key(id: 'account' | 'ca'): Promise<IssuerKey> {
    const stored = issuerKeys.get(this.#state(), id);
    if (stored) return stored;
    const asOf = this.#rotations();
    const { cert, key } =
      id === 'ca' ? await (await loadClusterCa()).caKeyPair(this.#api) : { key: newKey(), cert: undefined };
    // RFC 7638.
    const { crv, kty, x, y } = createPublicKey(key).export({ format: 'jwk' });
    const thumbprint = hash('sha256', JSON.stringify({ crv, kty, x, y }), 'base64url');
    await this.#commit(setIssuerKey, {
      ...asOf,
      id,
      key: { sealedKey: sealKey(this.#api.dataKeys, key), public: cert ?? thumbprint },
    });
    return await this.#key(id);
  }

  /** The CA may reach any machine, so all get some time to learn the account. */
  async #proxiesAnswer(): Promise<boolean> {
    await this.#key('account');
    const reports = [...(await this.#askProxies()).values()];
    const ready = reports.filter(({ thumbprint }) => thumbprint === accountThumbprint(this.#state())).length;
    const now = this.#api.clock.mono();
    this.#firstProxyAt = ready === 0 ? undefined : (this.#firstProxyAt ?? now);
    return this.#firstProxyAt !== undefined && (ready === reports.length || now - this.#firstProxyAt >= PROXY_WAIT_MS);
  }

  async #attempt(name: string, issuer: Issuer): Promise<void> {
    const { clock, dataKeys, driver } = this.#api;
    // A new master may not have applied its predecessor's last entries yet.
    expectOk(await driver.readCurrent(), 'certificates');
    if (planCertificates(this.#state(), clock.wall()).due.get(name) !== issuer) return;
    const attempt = { name, basis: basisOf(this.#state(), name) };
    if (issuer === 'acme') return await this.#order(attempt);
    const ca = await this.#key('ca');
    const { issueCertificate } = await loadClusterCa();
    const { cert, key } = await issueCertificate({ cert: ca.public, key: privateKeyOf(dataKeys, ca) }, name, [name]);
    await this.#store(attempt, { ...readKeyPair(dataKeys, cert, key), source: 'cluster' });
  }

  #check({ name, basis }: Attempt): void {
    if (!this.#isMaster() || basisDigest(basisOf(this.#state(), name)) !== basisDigest(basis))
      throw new TaskOrgError('aborted', 'the master or the records have changed');
  }

  async #record(attempt: Attempt, result: { order?: Order; certificate?: Certificate }): Promise<void> {
    this.#check(attempt);
    await this.#commit(recordAttempt, { name: attempt.name, basis: basisDigest(attempt.basis), ...result }).catch(
      (error) => {
        this.#check(attempt);
        throw error;
      },
    );
    attempt.basis = { ...attempt.basis, order: result.order ?? null };
  }

  #store(attempt: Attempt, certificate: Certificate): Promise<void> {
    const renewAt = renewalTime(certificate, this.#api.clock.wall());
    return this.#record(attempt, { certificate: { ...certificate, renewAt } });
  }

  /** Orders share it, so the account is registered once. */
  async #client(settings: DomainSettings): Promise<Client> {
    const asOf = this.#rotations();
    const account = await this.#key('account');
    const { connect } = await import('./acme.ts');
    const digest = digestOf([settings, account.public]);
    if (this.#session?.digest !== digest) {
      const { dataKeys } = this.#api;
      const binding = bindingOf(this.#state(), dataKeys, settings);
      this.#session = { digest, client: connect(settings, privateKeyOf(dataKeys, account), binding) };
    }
    const client = await this.#session.client;
    const contact = contactOf(settings);
    if (account.contact !== contact)
      await this.#commit(setIssuerKey, { ...asOf, id: 'account', key: { ...account, contact } });
    return client;
  }

  async #order(attempt: Attempt): Promise<void> {
    const { clock, dataKeys } = this.#api;
    const { name, basis } = attempt;
    const acmeUrl = acmeUrlOf(basis.settings);
    const isDns = name !== ACCOUNT && usesDns(basis.settings, name);
    const hasProvider = basis.settings.dnsProvider !== undefined;
    let withdraw: Awaited<ReturnType<Publish>> | undefined;
    const current = (): Order => ({ rejections: 0, ...attempt.basis.order, at: clock.wall() });
    try {
      const variables = isDns && hasProvider ? providerVariables(this.#state(), dataKeys, basis.settings) : [];
      if (isDns && !hasProvider && hookOutcome(this.#state()) === 'none') throw new OrderFailure('needs-hook', NO_HOOK);
      const client = await this.#client(basis.settings);
      if (name === ACCOUNT) return await this.#record(attempt, {});
      // The hook may be about to create the name's address records, and a failed validation costs a minute.
      if (!isDns || hasProvider) await this.#awaitHook(attempt, HOOK_WAIT_MS.name);
      const { finishOrder, placeOrder } = await import('./acme.ts');
      const resumed = basis.order?.placed?.acmeUrl === acmeUrl ? basis.order.placed : undefined;
      const placed = resumed ?? {
        acmeUrl,
        url: await placeOrder(client, name),
        sealedKey: sealKey(dataKeys, newKey()),
      };
      if (!resumed) await this.#record(attempt, { order: { ...current(), placed } });
      const key = privateKeyOf(dataKeys, placed);
      const chain = await finishOrder(
        client,
        { ...placed, name, key },
        {
          type: isDns ? 'dns-01' : 'http-01',
          check: () => this.#check(attempt),
          publish: async (txt, token) => {
            if (!hasProvider) {
              await this.#record(attempt, { order: { ...current(), placed: { ...placed, txt } } });
              if (!(await this.#awaitHook(attempt, HOOK_WAIT_MS.challenge)))
                throw new OrderFailure('needs-hook', HOOK_FAILED);
            } else if ((await this.#findTxt(attempt, txt)).outcome !== 'present') {
              // An earlier master may have left the record, and providers refuse a duplicate.
              withdraw ??= await this.#publish({ name, token });
            }
            await this.#awaitTxt(attempt, txt, propagationMs(basis.settings.dnsProvider, variables));
          },
          explain: async (problem, txt) =>
            isDns ? txtFailure(problem, await this.#findTxt(attempt, txt)) : await this.#httpFailure(attempt, problem),
        },
      );
      await this.#store(attempt, { ...readIssued(dataKeys, name, chain, key), source: 'acme', acmeUrl });
    } catch (error) {
      if (error instanceof TaskOrgError) throw error;
      this.#session = undefined;
      const failure =
        error instanceof UnusableSecret
          ? new OrderFailure('needs-secret', error.message)
          : error instanceof OrderFailure
            ? error
            : unreachable(acmeUrl, error as Error);
      const { kind, message, retryAfterMs, endsOrder } = failure;
      const { placed, ...order } = afterFailure(current(), { kind, message, retryAfterMs }, clock.wall());
      await this.#record(attempt, { order: { ...order, ...(placed && !endsOrder && { placed }) } });
    } finally {
      await withdraw?.();
    }
  }

  async #httpFailure({ name, basis }: Attempt, problem: Problem): Promise<OrderFailure> {
    const addresses = await addressesOf(name, this.#openResolver(basis.settings.dnsResolver));
    return validationFailure({ state: this.#state(), facts: this.#api.driver.peer.facts() }, name, problem, addresses);
  }

  #findTxt({ name, basis }: Attempt, txt: string) {
    return findTxt(challengeName(name), txt, this.#openResolver, basis.settings.dnsResolver);
  }

  async #awaitTxt(attempt: Attempt, txt: string, timeoutMs: number): Promise<void> {
    const { clock } = this.#api;
    const since = clock.mono();
    let limitMs = UNSEEN_TXT_WAIT_MS;
    const isOver = async () => {
      const { outcome, isPublicView } = await this.#findTxt(attempt, txt);
      this.#check(attempt);
      if (isPublicView) limitMs = timeoutMs;
      return outcome === 'present' || clock.mono() - since >= limitMs;
    };
    await pollUntil(isOver, { everyMs: TXT_POLL_MS, timeoutMs, clock });
  }

  /** Whether the hook has applied the current names and challenges. */
  async #awaitHook(attempt: Attempt, timeoutMs: number): Promise<boolean> {
    const hasEnded = () => {
      this.#check(attempt);
      return hookOutcome(this.#state()) !== 'running';
    };
    await pollUntil(hasEnded, { everyMs: 250, timeoutMs, clock: this.#api.clock });
    return hookOutcome(this.#state()) === 'applied';
  }
}

interface Attempt {
  readonly name: string;
  basis: Basis;
}

function readIssued(dataKeys: readonly Uint8Array[], name: string, chain: string, key: string) {
  try {
    const pair = readKeyPair(dataKeys, chain, key);
    if (!pair.names.includes(name)) throw new Error('it is for another name');
    return pair;
  } catch (error) {
    throw Object.assign(refusal({ detail: `its certificate is unusable: ${(error as Error).message}` }), {
      endsOrder: true,
    });
  }
}
