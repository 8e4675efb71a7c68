import { parseEnv } from 'node:util';
import type { ClusterState } from '#core/state/types.ts';
import { decodeText } from '#model/plain-text.ts';
import { MAX_ISSUES } from '#model/schema-check.ts';
import { hasSecret } from '#features/applications/secrets/model.ts';
import { secretValue } from '#features/applications/secrets/service.ts';
import type { DomainSettings } from '../model.ts';

// These functions read the secrets that the settings name. No error quotes a value.

export class UnusableSecret extends Error {}

function textOf(state: ClusterState, dataKeys: readonly Uint8Array[], name: string): string {
  if (!hasSecret(state, 'secret', name))
    throw new UnusableSecret(`there is no secret ${name}; create it with task-org secret create ${name} FILE`);
  return decodeText(secretValue(state, dataKeys, 'secret', name));
}

/** Returns lego's environment variables. */
export function providerVariables(
  state: ClusterState,
  dataKeys: readonly Uint8Array[],
  { dnsSecret }: DomainSettings,
): [name: string, value: string][] {
  if (dnsSecret === undefined) return [];
  const variables = Object.entries(parseEnv(textOf(state, dataKeys, dnsSecret).trim()));
  // A bare token that ends in = would pass for a name without a value.
  const isValid = ([name, value = '']: [string, string | undefined]) =>
    /^[A-Z][A-Z\d_]*$/.test(name) && /[^=]/.test(value);
  if (variables.length === 0 || !variables.every(isValid))
    throw new UnusableSecret(`secret ${dnsSecret} must have lines such as CF_DNS_API_TOKEN=VALUE; replace it`);
  return variables.map(([name, value = '']) => [name, value]);
}

/** NAME=VALUE with an optional comment. A quoted value may span lines. */
const ASSIGNMENT =
  /^[ \t]*(?:export )?\w+[ \t]*=[ \t]*(?:"[^"]*"|'[^']*'|[^\s#"'“‘][^\s#]*(?<![;,]))(?:[ \t]+#.*)?[ \t]*$/gm;

/** Names the lines of the provider's secret that `parseEnv` skips, cuts at a #, or reads with their punctuation. */
export function providerWarnings(
  state: ClusterState,
  dataKeys: readonly Uint8Array[],
  { dnsSecret }: DomainSettings,
): string[] {
  if (dnsSecret === undefined) return [];
  const text = textOf(state, dataKeys, dnsSecret);
  const rest = text.replace(ASSIGNMENT, (lines) => lines.replace(/.+/g, ''));
  const numbers = rest.split('\n').flatMap((line, i) => (/^\s*[^\s#]/.test(line) ? i + 1 : []));
  return numbers
    .slice(0, MAX_ISSUES)
    .map((line) => `line ${line} of secret ${dnsSecret} may be skipped or misread; write it as NAME='VALUE'`);
}

/** Holds the credentials of an external account binding (RFC 8555, section 7.3.4). */
export interface Binding {
  readonly kid: string;
  readonly hmacKey: string;
}

export function bindingOf(
  state: ClusterState,
  dataKeys: readonly Uint8Array[],
  { eabKeyId, eabSecret }: DomainSettings,
): Binding | undefined {
  if (eabKeyId === undefined || eabSecret === undefined) return undefined;
  const hmacKey = textOf(state, dataKeys, eabSecret).trim();
  if (!/^[\w+/-]+=*$/.test(hmacKey))
    throw new UnusableSecret(`secret ${eabSecret} must have only the HMAC key, in base64url; replace it`);
  return { kid: eabKeyId, hmacKey };
}
