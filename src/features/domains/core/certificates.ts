import { type Static, Type } from 'typebox';
import { defineRecord } from '../../../core/state/descriptors.ts';
import type { ClusterState } from '../../../core/state/types.ts';
import { Bytes, CLOSED, Str, Whole } from '../../../model/record-schemas.ts';
import { coversName, DomainName } from '../../../model/task-domains.ts';
import { DOMAINS_VERSION } from '../model.ts';

export const CertificateSource = Type.Union([Type.Literal('acme'), Type.Literal('cluster'), Type.Literal('own')]);

export const Certificate = Type.Object(
  {
    names: Type.Array(DomainName, { minItems: 1, maxItems: 100 }),
    source: CertificateSource,
    /** The common name of its issuer. */
    issuer: Str(256),
    /** PEM, the leaf first. */
    chain: Str(32_768),
    /** PEM, encrypted with the data key. */
    sealedKey: Bytes,
    notBefore: Whole(),
    notAfter: Whole(),
  },
  CLOSED,
);
export type Certificate = Static<typeof Certificate>;

export const certificates = defineRecord({
  prefix: 'certificate',
  schema: Certificate,
  since: DOMAINS_VERSION,
  exported: true,
});

/** Why the last order failed. */
export const FailureKind = Type.Union([
  Type.Literal('no-address'),
  Type.Literal('points-elsewhere'),
  Type.Literal('port-closed'),
  Type.Literal('needs-hook'),
  Type.Literal('ca-refused'),
  Type.Literal('ca-unreachable'),
]);
/** `message` names the cause and the next step. */
export const Failure = Type.Object({ kind: FailureKind, message: Str(1024), at: Whole(), retryAt: Whole() }, CLOSED);
export type Failure = Static<typeof Failure>;

/** The certificate to serve for a domain's name, which may have expired. */
export const certificateFor = (state: ClusterState, name: string): Certificate | undefined =>
  [...certificates.all(state).values()].find(({ names }) => names.some((one) => coversName(one, name)));

export const failureOf = (_state: ClusterState, _name: string): Failure | undefined => undefined;

/** Of the ACME account's key. With it, any proxy can answer any HTTP challenge (RFC 8555, section 8.3). */
export const accountThumbprint = (_state: ClusterState): string | undefined => undefined;

export const dnsChallenges = (_state: ClusterState): { name: string; value: string }[] => [];
