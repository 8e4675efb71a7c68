import { Type } from 'typebox';
import { isLoopbackUrl } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { checker } from '#model/record-schemas.ts';
import type { ApiContext } from '#services/api/context.ts';
import { fields, type Routes, route } from '#services/api/openapi.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';
import { originOf } from './client-address.ts';
import { type Credentials, Principal, unauthorized } from './credentials.ts';
import { principalOf } from './guard.ts';
import type { Listeners } from './listeners.ts';
import { includesRole, Role, SignInLink, TypedName, USER_LIMITS } from './model.ts';

// A QR code holds a sign-in link that any peer accepts: SECRET.ISSUER, with the end of the issuing peer's id.
// Only that peer knows the secret, which makes it single-use without a quorum.

export const METHOD_REDEEM = 'access.redeem';
const tagOf = (id: string): string => id.slice(-8);
const checkPrincipal = checker(Principal);
const NewCode = fields({
  name: Type.Optional(TypedName),
  role: Type.Optional(Role),
  stay: Type.Optional(Type.Boolean()),
});

/** Uses up the code of a link or a QR code. Throws unauthorized. */
export async function redeem(
  { transport }: FeatureContext,
  credentials: Credentials,
  code: string,
): Promise<Principal> {
  const [secret = '', tag] = code.split('.');
  const issuer = transport.connected().find((id) => tagOf(id) === tag);
  if (issuer === undefined) return credentials.redeemLink(secret);
  const options = { payload: Buffer.from(secret), timeoutMs: 5000, maxBytes: 16_384 };
  const principal = await tryAsk(transport, issuer, METHOD_REDEEM, checkPrincipal, options);
  if (!principal) throw unauthorized('the QR code was used already, has expired, or its machine does not answer');
  return principal;
}

export function qrCodeRoute(app: Routes, api: ApiContext, credentials: Credentials, listeners: Listeners): void {
  const summary = 'Create a single-use link for a phone, as yourself or as the named user';
  app.post('/sign-in-codes', route('viewer', summary, SignInLink, { body: NewCode }), async (request) => {
    const { name, stay = false } = request.body;
    let principal = principalOf(request);
    if (name !== undefined) {
      // Such a session would survive the removal of the user who made it.
      if (principal.role !== 'admin' || principal.kind === 'session')
        throw new TaskOrgError('forbidden', 'only an admin token can sign in another user');
      const user = await credentials.user(name);
      principal = { ...principal, name: user.name, role: user.role, userStamp: user.stamp };
    }
    const { role } = request.body;
    if (role && !includesRole(principal.role, role))
      throw new TaskOrgError('forbidden', `role: ${role} is above that of ${principal.name}`);
    // Published URLs survive a failover, and the one in use is known to work.
    const [published, inUse] = [listeners.publishedUrls(), originOf(request)];
    const all = new Set([...published.filter((url) => url === inUse), ...published, inUse, ...listeners.urls()]);
    const origins = [...all].filter((url) => url.startsWith('https:') && !isLoopbackUrl(url));
    if (origins.length === 0)
      throw new TaskOrgError('refused', 'the page has no address that a phone can reach', {
        hint: 'on a machine, run task-org ui --publish DOMAIN, or task-org ui --publish address; behind your own proxy, open the page with https:// and make the code there',
      });
    const link = credentials.createLink({ ...principal, stay }, role ?? principal.role, USER_LIMITS.qrCodeMs);
    const code = `${link.code}.${tagOf(api.driver.peer.self)}`;
    const urls = origins.map((origin) => `${origin}/#code=${code}`);
    return { ...link, code, url: urls[0], urls };
  });
}
