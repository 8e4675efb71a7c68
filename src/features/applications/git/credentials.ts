import { decrypt, encrypt } from '#features/applications/secrets/restore.ts';
import type { Credentials, Repository } from './model.ts';

type Keys = readonly Uint8Array[];

const contextOf = (name: string): string => `credentials of repository ${name}`;

export const sealCredentials = (keys: Keys, name: string, credentials: Credentials): Uint8Array =>
  encrypt(keys, contextOf(name), Buffer.from(JSON.stringify(credentials)));

export const openCredentials = (keys: Keys, { name, sealed }: Repository): Credentials =>
  JSON.parse(decrypt(keys, contextOf(name), sealed).toString());

// A difference quotes Compose files, which are stored only encrypted.
export const sealDifference = (keys: Keys, stack: string, text: string): Uint8Array =>
  encrypt(keys, `difference of stack ${stack}`, Buffer.from(text));

export const openDifference = (keys: Keys, stack: string, sealed: Uint8Array): string =>
  decrypt(keys, `difference of stack ${stack}`, sealed).toString();
