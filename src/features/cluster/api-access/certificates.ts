import { createECDH, createPrivateKey, hash, hkdfSync, KeyObject, webcrypto } from 'node:crypto';
import { isIP } from 'node:net';
import { p256 } from '@noble/curves/nist.js';
// Keep the major version that acme-client uses: two versions share one registry of algorithms, and the first then fails.
import * as x509 from '@peculiar/x509';
import { keysOfFullRotation, newestKey } from '#model/data-keys.ts';
import type { FeatureContext } from '#features/context.ts';

// The CA's key is derived from the data key of the last full rotation, so every peer issues its own certificate, with or without a quorum.
// CA certificates from different peers differ in their bytes, but have one subject and key, and are interchangeable.

type Cluster = Pick<FeatureContext, 'clusterId' | 'dataKeys'>;

const ALGORITHM = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' };
const DAY_MS = 86_400_000;
const { subtle } = webcrypto;

const pemOf = (key: webcrypto.CryptoKey): string =>
  KeyObject.from(key).export({ type: 'pkcs8', format: 'pem' }).toString();

/** In PEM. */
interface KeyPair {
  readonly cert: string;
  readonly key: string;
}

async function derivedKeys({ clusterId, dataKeys }: Cluster, purpose: string) {
  const scalar = Buffer.from(hkdfSync('sha256', newestKey(keysOfFullRotation(dataKeys)), clusterId, purpose, 32));
  // Keeps it below the order of the curve.
  scalar.writeUInt8(scalar.readUInt8(0) & 0x7f, 0);
  const curve = createECDH('prime256v1');
  curve.setPrivateKey(scalar);
  const point = curve.getPublicKey();
  const jwk = { kty: 'EC', crv: 'P-256', x: point.toString('base64url', 1, 33), y: point.toString('base64url', 33) };
  return {
    scalar,
    publicKey: await subtle.importKey('jwk', jwk, ALGORITHM, true, ['verify']),
    privateKey: await subtle.importKey('jwk', { ...jwk, d: scalar.toString('base64url') }, ALGORITHM, true, ['sign']),
  };
}

const authority = async (cluster: Cluster) => ({
  name: [{ CN: [`task-org ${cluster.clusterId}`.slice(0, 64)] }],
  ...(await derivedKeys(cluster, 'task-org api ca v1')),
});

/** In PEM. */
export async function caCertificate(cluster: Cluster): Promise<string> {
  const { name, ...keys } = await authority(cluster);
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    name,
    keys,
    signingAlgorithm: ALGORITHM,
    notBefore: new Date(Date.now() - DAY_MS),
    notAfter: new Date(Date.now() + 3650 * DAY_MS),
    extensions: [
      new x509.BasicConstraintsExtension(true, 0, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.keyCertSign, true),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  return certificate.toString('pem');
}

export const caKeyPair = async (cluster: Cluster): Promise<KeyPair> => ({
  cert: await caCertificate(cluster),
  key: pemOf((await authority(cluster)).privateKey),
});

export const serverCertificate = async (cluster: Cluster, hosts: readonly string[]): Promise<KeyPair> =>
  issueCertificate(await caKeyPair(cluster), 'task-org peer', hosts);

const serverExtensions = async (hosts: readonly string[], caKey: x509.PublicKeyType) => [
  new x509.BasicConstraintsExtension(false, undefined, true),
  new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
  new x509.ExtendedKeyUsageExtension([x509.ExtendedKeyUsage.serverAuth]),
  new x509.SubjectAlternativeNameExtension(hosts.map((value) => ({ type: isIP(value) ? 'ip' : 'dns', value }))),
  await x509.AuthorityKeyIdentifierExtension.create(caKey),
];

/**
 * The certificate of the cluster's address, with the same bytes on every peer for 30 days. A browser that was told to accept one
 * certificate would refuse another after a failover. So the key is derived, and the signature is deterministic (RFC 6979).
 */
export async function sharedCertificate(cluster: Cluster, address: string): Promise<KeyPair> {
  const since = Math.floor(Date.now() / (30 * DAY_MS)) * 30 * DAY_MS;
  const [ca, keys] = [await authority(cluster), await derivedKeys(cluster, `task-org page v1 ${address} ${since}`)];
  const sign = async (_algorithm: unknown, _key: unknown, data: ArrayBuffer) =>
    p256.sign(new Uint8Array(data), ca.scalar);
  const fields = {
    serialNumber: `01${hash('sha256', keys.scalar).slice(0, 30)}`,
    subject: [{ CN: [address] }],
    issuer: ca.name,
    publicKey: await subtle.exportKey('spki', keys.publicKey),
    signingKey: ca.privateKey,
    signingAlgorithm: ALGORITHM,
    notBefore: new Date(since - DAY_MS),
    notAfter: new Date(since + 90 * DAY_MS),
    extensions: await serverExtensions([address], ca.publicKey),
  };
  const certificate = await x509.X509CertificateGenerator.create(fields, { subtle: { sign } } as never);
  return { cert: certificate.toString('pem'), key: pemOf(keys.privateKey) };
}

/** A new key and a 90-day certificate for these names and IP addresses. */
export async function issueCertificate(issuer: KeyPair, subject: string, hosts: readonly string[]): Promise<KeyPair> {
  const ca = new x509.X509Certificate(issuer.cert);
  const caKey = createPrivateKey(issuer.key).export({ type: 'pkcs8', format: 'der' });
  const keys = await subtle.generateKey(ALGORITHM, true, ['sign', 'verify']);
  const certificate = await x509.X509CertificateGenerator.create({
    subject: [{ CN: [subject.slice(0, 64)] }],
    issuer: ca.subjectName,
    publicKey: keys.publicKey,
    signingKey: await subtle.importKey('pkcs8', caKey, ALGORITHM, false, ['sign']),
    signingAlgorithm: ALGORITHM,
    notBefore: new Date(Date.now() - DAY_MS),
    notAfter: new Date(Date.now() + 90 * DAY_MS),
    extensions: await serverExtensions(hosts, ca.publicKey),
  });
  return { cert: certificate.toString('pem'), key: pemOf(keys.privateKey) };
}
