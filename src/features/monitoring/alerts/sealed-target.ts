import { decrypt, encrypt } from '#features/applications/secrets/restore.ts';
import type { NewWebhook, Target, Webhook } from './model.ts';

interface Keys {
  readonly dataKeys: readonly Uint8Array[];
}

/** The URL of a chat webhook is itself a credential. */
export function sealTarget({ dataKeys }: Keys, { name, url, secret, from, password, ca }: NewWebhook): string {
  const target = Buffer.from(JSON.stringify({ url, secret, from, password, ca }));
  return Buffer.from(encrypt(dataKeys, `webhook/${name}`, target)).toString('base64');
}

export const openTarget = ({ dataKeys }: Keys, { name, sealed }: Webhook): Target =>
  JSON.parse(decrypt(dataKeys, `webhook/${name}`, Buffer.from(sealed, 'base64')).toString());
