import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import type { ClusterState } from '#core/state/types.ts';
import { Bytes, Closed, Str, Whole } from '#model/record-schemas.ts';
import { DomainName } from '#model/task-domains.ts';

export const CertificateSource = Type.Union([Type.Literal('acme'), Type.Literal('cluster'), Type.Literal('own')]);

export const Certificate = Closed({
  names: Type.Array(DomainName, { minItems: 1, maxItems: 100 }),
  source: CertificateSource,
  /** The issuer is given by its common name. */
  issuer: Str(256),
  /** The chain is in PEM, and begins with the leaf. */
  chain: Str(32_768),
  /** The key is in PEM, encrypted with the data key. */
  sealedKey: Bytes,
  notBefore: Whole(),
  notAfter: Whole(),
  /** A user's own certificate has no renewal time. */
  renewAt: Type.Optional(Whole()),
  /** Names the ACME CA that issued the certificate. */
  acmeUrl: Type.Optional(Str(1024)),
});
export type Certificate = Static<typeof Certificate>;

/** Those that the cluster has obtained, by domain name. */
export const certificates = defineRecord({ prefix: 'certificate', schema: Certificate, exportedSince: 10 });
/** By the start of the SHA-256 fingerprint. */
export const ownCertificates = defineRecord({ prefix: 'own-certificate', schema: Certificate, exportedSince: 10 });

export const IssuerKey = Closed({
  sealedKey: Bytes,
  /** Holds the account's thumbprint, or the CA's certificate in PEM. */
  public: Str(4096),
  /** Holds the `contactOf` that a CA last accepted for the account. */
  contact: Type.Optional(Str(1024)),
});
export type IssuerKey = Static<typeof IssuerKey>;
/** `account` is the ACME account, and `ca` the CA of private names. */
export const issuerKeys = defineRecord({ prefix: 'issuer-key', schema: IssuerKey, exportedSince: 10 });

/** Why the last order failed. */
export const FailureKind = Type.Union([
  Type.Literal('no-address'),
  Type.Literal('points-elsewhere'),
  Type.Literal('port-closed'),
  Type.Literal('needs-hook'),
  Type.Literal('ca-refused'),
  Type.Literal('ca-unreachable'),
  Type.Literal('no-txt'),
  Type.Literal('dns-servfail'),
  Type.Literal('dns-timeout'),
  Type.Literal('dns-error'),
  Type.Literal('caa'),
  Type.Literal('provider-failed'),
  Type.Literal('needs-secret'),
]);
/** `message` names the cause and the next step. */
export const Failure = Closed({ kind: FailureKind, message: Str(1024), at: Whole(), retryAt: Whole() });
export type Failure = Static<typeof Failure>;

export const Order = Closed({
  at: Whole(),
  /** The order is committed before the CA may issue, so that any master can finish it. `txt` answers its DNS challenge. */
  placed: Type.Optional(Closed({ acmeUrl: Str(1024), url: Str(2048), sealedKey: Bytes, txt: Type.Optional(Str(64)) })),
  /** Counts the attempts that the CA has rejected. */
  rejections: Whole(),
  failure: Type.Optional(Failure),
});
export type Order = Static<typeof Order>;
/** By domain name, from the first attempt until the certificate is stored. */
export const orders = defineRecord({ prefix: 'certificate-order', schema: Order });

/** Of the user's own certificates that cover the name, the last to expire. */
export function ownCertificateFor(state: ClusterState, name: string): Certificate | undefined {
  const wildcard = name.replace(/^[^.]+/, '*');
  return [...ownCertificates.all(state).values()]
    .filter(({ names }) => names.includes(name) || names.includes(wildcard))
    .sort((a, b) => b.notAfter - a.notAfter || (a.chain < b.chain ? -1 : 1))[0];
}

/** The certificate to serve for a domain's name. It has expired only if all have. */
export function certificateFor(state: ClusterState, name: string, now: number): Certificate | undefined {
  const [own, obtained] = [ownCertificateFor(state, name), certificates.get(state, name)];
  return own && (own.notAfter > now || own.notAfter > (obtained?.notAfter ?? 0)) ? own : obtained;
}

export const failureOf = (state: ClusterState, name: string): Failure | undefined => orders.get(state, name)?.failure;

/** Of the ACME account's key. With it, any proxy can answer any HTTP challenge (RFC 8555, section 8.3). */
export const accountThumbprint = (state: ClusterState): string | undefined => issuerKeys.get(state, 'account')?.public;

export const challengeName = (name: string): string => `_acme-challenge.${name.replace('*.', '')}`;

/** Returns the TXT records that pending orders need from the hook, sorted. */
export const dnsChallenges = (state: ClusterState): { name: string; value: string }[] =>
  [...orders.all(state)]
    .flatMap(([name, { placed }]) => (placed?.txt ? { name: challengeName(name), value: placed.txt } : []))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
