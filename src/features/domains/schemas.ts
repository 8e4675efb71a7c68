import { type Static, Type } from 'typebox';
import { CertificateSource, Failure } from './core/certificates.ts';

export const DomainView = Type.Object({
  domain: Type.String({ description: 'NAME or NAME/PATH' }),
  name: Type.String(),
  path: Type.Optional(Type.String()),
  task: Type.String(),
  stack: Type.Optional(Type.String()),
  port: Type.Integer(),
  replicas: Type.Integer({ description: 'the replicas that get its requests' }),
  machines: Type.Array(Type.String(), {
    description: 'the machines whose proxy has reported that it serves the domain',
  }),
  state: Type.Union([
    Type.Literal('serving'),
    Type.Literal('pending'),
    Type.Literal('stopped'),
    Type.Literal('failing'),
  ]),
  certificate: Type.Optional(
    Type.Object({
      source: CertificateSource,
      issuer: Type.String(),
      notBefore: Type.Number(),
      notAfter: Type.Number(),
    }),
  ),
  failure: Type.Optional(Failure),
  problems: Type.Array(Type.String(), { description: 'what keeps it from being served, or soon will' }),
});
export type DomainView = Static<typeof DomainView>;

export const CertificateView = Type.Object({
  id: Type.String({ description: "the start of its SHA-256 fingerprint for a user's own, and otherwise its name" }),
  names: Type.Array(Type.String()),
  source: CertificateSource,
  issuer: Type.String(),
  notBefore: Type.Number(),
  notAfter: Type.Number(),
  domains: Type.Array(Type.String(), { description: 'the names for which it is served' }),
});
export type CertificateView = Static<typeof CertificateView>;
