import { decrypt } from '../../secrets/service.ts';
import type { Certificate } from '../core/certificates.ts';

/** In PEM. */
export const privateKeyOf = (dataKeys: readonly Uint8Array[], { sealedKey }: Certificate): string =>
  decrypt(dataKeys, 'a private key', sealedKey).toString();
