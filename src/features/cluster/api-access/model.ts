import { type Static, Type } from 'typebox';
import { Bytes, Closed, Whole } from '#model/record-schemas.ts';

/** Each role includes the ones before it. */
export const ROLES = ['viewer', 'submitter', 'operator', 'admin'] as const;
export type Role = (typeof ROLES)[number];
export const Role = Type.Enum(ROLES);

/** Roles that only tokens have. Each may call the routes that name it, and includes no other role. */
const PURPOSES = ['metrics', 'webhook'] as const;
export type Purpose = (typeof PURPOSES)[number];
export const PURPOSES_SINCE = 15;
export const TOKEN_ROLES = [...ROLES, ...PURPOSES] as const;
export type TokenRole = (typeof TOKEN_ROLES)[number];
export const TokenRole = Type.Enum(TOKEN_ROLES);

export const includesRole = (role: TokenRole, needed: Role): boolean =>
  ROLES.slice(ROLES.indexOf(needed)).some((one) => one === role);

export const ACCESS_LIMITS = {
  tokens: 256,
  sessionsPerToken: 32,
  sessionMs: 12 * 3_600_000,
  links: 64,
  linkMs: 10 * 60_000,
  downloadLinkMs: 2 * 60_000,
  attemptsPerMinute: 20,
  connections: 512,
  /** GitHub and GitLab send at most 25 MB. */
  webhookBytes: 25 * 1024 ** 2,
  /** For the network, and as many for the Unix socket. */
  auditEntries: 2000,
  auditBatch: 32,
} as const;

export const USER_LIMITS = {
  users: 64,
  minPassword: 10,
  maxPassword: 128,
  guesses: 10,
  guessWindowMs: 15 * 60_000,
  waitingChecks: 16,
  stayMs: 30 * 86_400_000,
  qrCodeMs: 2 * 60_000,
  recoveryCodes: 10,
  /** Three of a million codes are right at any time, so the limit on guesses must be low. */
  codeGuesses: 20,
  codeGuessWindowMs: 86_400_000,
} as const;

/** Not the default port of `api.listen`, which may have other addresses and the owner's certificate. */
export const PAGE_PORT = 7444;
export const PAGE_SOCKET = 'page.sock';
/** Where every machine serves the page. */
export type PageHosts = { readonly domain?: string | undefined; readonly address?: string | undefined };
export const pageUrls = ({ domain, address }: PageHosts): string[] =>
  [domain, address && `${address}:${PAGE_PORT}`].flatMap((host) => (host ? `https://${host}` : []));

/** The user behind the Unix socket. Not a valid token name. */
export const LOCAL_USER = '(local)';
/** The address of its requests in the audit log. */
export const SOCKET_ADDRESS = 'unix';
export const NAME_FORMAT = /^[a-zA-Z0-9][a-zA-Z0-9_.@-]{0,62}$/;
export const Name = Type.String({
  pattern: NAME_FORMAT.source,
  expected:
    'a name without spaces, such as my-phone: up to 63 letters, digits and _.@-, beginning with a letter or digit',
});
const text = (maxLength: number) => Type.String({ maxLength });

/** Short enough to stay whole in the names of a project's tasks and volumes. */
export const Stacks = Type.Array(Type.String({ pattern: '^[a-z0-9][a-z0-9_-]{0,39}$' }), {
  minItems: 1,
  maxItems: 64,
  description: 'the only stacks that it may use; absent: it is not limited',
});

export const Identity = Type.Object({
  name: text(64),
  role: TokenRole,
  expiresAt: Type.Union([Type.Number(), Type.Null()]),
  stacks: Type.Optional(Stacks),
});
export type Identity = Static<typeof Identity>;

export const ApiTokenView = Type.Object({
  ...Identity.properties,
  id: text(16),
  kind: Type.Enum(['token', 'session']),
  createdAt: Type.Number(),
  createdBy: text(64),
});
export type ApiTokenView = Static<typeof ApiTokenView>;

export const Changed = Type.Object({ changed: Type.Boolean() });
/** Phone keyboards capitalise a name and append a space. */
export const userName = (typed: string): string => typed.trim().toLowerCase();
export const TypedName = text(128);
/** No string schema, whose errors would quote the value. */
export const Password = Type.Unknown({ description: 'a password, as a string' });

export const Code = Type.String({
  minLength: 1,
  maxLength: 64,
  description: "an authenticator app's code, or a recovery code",
});

const cost = (maximum: number) => Type.Integer({ minimum: 1, maximum });
/** The parameters and the result of scrypt. */
const PasswordHash = Closed({ N: cost(2 ** 17), r: cost(8), p: cost(16), salt: text(64), key: text(64) });
export type PasswordHash = Static<typeof PasswordHash>;

const USER = { name: Name, role: Role, createdAt: Type.Number() };
export const UserView = Type.Object({ ...USER, hasSecondFactor: Type.Optional(Type.Boolean()) });
export type UserView = Static<typeof UserView>;
/** `stamp` is random, and new after each change. A session is valid only while its `userStamp` equals it. */
export const UserRecord = Closed({ ...USER, password: PasswordHash, stamp: text(16) });
export type UserRecord = Static<typeof UserRecord>;

/** `sealed` is the encrypted TOTP secret. No code of `lastStep` or an earlier time step is accepted again. */
export const SecondFactor = Closed({
  sealed: Bytes,
  lastStep: Whole(),
  lastAttempt: text(16),
  recoveryHashes: Type.Array(text(64), { maxItems: USER_LIMITS.recoveryCodes }),
});
export type SecondFactor = Static<typeof SecondFactor>;

export const SecondFactorView = Type.Object({
  enabled: Type.Boolean(),
  recoveryCodes: Type.Integer({ description: 'how many are unused' }),
});
export type SecondFactorView = Static<typeof SecondFactorView>;
export const NewSecret = Type.Object({ secret: Type.String(), uri: Type.String({ description: 'for a QR code' }) });
export type NewSecret = Static<typeof NewSecret>;

const Device = Closed({ label: text(64), address: text(64) });
export type Device = Static<typeof Device>;
export const DeviceView = Type.Object({
  ...ApiTokenView.properties,
  device: Type.Optional(Device),
  isCurrent: Type.Boolean(),
});
export type DeviceView = Static<typeof DeviceView>;

/** `hash`: SHA-256 of the token. `parent`: the token that a session was opened with, and ends with. */
export const TokenRecord = Closed({
  ...ApiTokenView.properties,
  hash: Type.String({ pattern: '^[0-9a-f]{64}$' }),
  parent: Type.Optional(text(16)),
  userStamp: Type.Optional(text(16)),
  device: Type.Optional(Device),
});
export type TokenRecord = Static<typeof TokenRecord>;

export const IssuedToken = Type.Object({
  ...ApiTokenView.properties,
  token: Type.String({ description: 'shown once; send it as "Authorization: Bearer TOKEN"' }),
});
export type IssuedToken = Static<typeof IssuedToken>;

export const SignInLink = Type.Object({
  url: Type.String(),
  urls: Type.Array(Type.String(), { description: 'the same link for each address of this peer' }),
  code: Type.String(),
  expiresAt: Type.Number(),
});
export type SignInLink = Static<typeof SignInLink>;

export const EndpointView = Type.Object({ node: Type.String(), self: Type.Boolean(), url: Type.String() });
export type EndpointView = Static<typeof EndpointView>;

export const AuditEntry = Closed({
  id: text(16),
  at: Type.Number(),
  user: text(64),
  role: TokenRole,
  address: text(64),
  node: text(128),
  method: text(16),
  path: text(256),
  subject: Type.String({ maxLength: 128, description: 'the name in the request body, if any' }),
  status: Type.Integer({ description: 'HTTP status; 0: the client left before the answer' }),
});
export type AuditEntry = Static<typeof AuditEntry>;
