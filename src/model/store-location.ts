import Type, { type Static } from 'typebox';
import { Closed } from './closed.ts';
import { TaskOrgError } from './errors.ts';
import { parseJson } from './json.ts';
import { checkValue, isRecord } from './schema-check.ts';

const text = (maxLength: number, pattern: string, expected: string) => Type.String({ maxLength, pattern, expected });
const Path = text(1_024, '^[^\\x00-\\x1f\\x7f]*$', 'a path without control characters');
const CaCert = Type.Optional(text(16_384, '-----BEGIN CERTIFICATE-----', 'certificates in PEM format'));

const LOCATIONS = {
  directory: Closed({ kind: Type.Literal('directory'), path: Path }),
  s3: Closed({
    kind: Type.Literal('s3'),
    bucket: text(255, '^[A-Za-z0-9][\\w.-]*$', 'the name of a bucket'),
    path: Path,
    /** Absent for Amazon S3. */
    endpoint: Type.Optional(text(255, '^https?://[\\w.:\\[\\]-]+(/[\\w./-]*)?$', 'a URL such as https://HOST:PORT')),
    region: Type.Optional(text(64, '^[\\w-]+$', 'a region such as eu-west-1')),
    caCert: CaCert,
  }),
  sftp: Closed({
    kind: Type.Literal('sftp'),
    user: text(128, '^\\w[\\w.@-]*$', 'a user name'),
    host: text(255, '^[\\w:][\\w.:-]*$', 'a host name or an address'),
    port: Type.Integer({ minimum: 1, maximum: 65_535 }),
    /** A relative path starts in the user's home directory. */
    path: Path,
    hostKeys: Type.Array(text(2_048, '^[\\w@.-]+ [A-Za-z0-9+/=]+$', 'a public key as TYPE BASE64'), {
      minItems: 1,
      maxItems: 8,
    }),
  }),
  rclone: Closed({
    kind: Type.Literal('rclone'),
    /** The remote's name in the user's rclone configuration. Only shown. */
    remote: text(128, '^[\\w.+@ -]+$', 'the name of an rclone remote'),
    path: Path,
    caCert: CaCert,
  }),
};

/** Where an object store is. Contains nothing secret. */
const StoreLocationSchema = Type.Union([LOCATIONS.directory, LOCATIONS.s3, LOCATIONS.sftp, LOCATIONS.rclone]);
export type StoreLocation = Static<typeof StoreLocationSchema>;

/**
 * All secret. S3: `accessKeyId`, `secretAccessKey` and perhaps `sessionToken`. SFTP: `privateKey` or `password`.
 * Another rclone back end: the remote's section of rclone's configuration. A directory has none.
 */
export type StoreCredentials = Readonly<Record<string, string>>;

export interface StoreConnection {
  readonly location: StoreLocation;
  readonly credentials: StoreCredentials;
}

const MAX_CREDENTIALS_CHARS = 16_384;
/** Below this, a transfer cannot be told from a stalled one in reasonable time. */
export const MIN_BANDWIDTH_BYTES_PER_SECOND = 16 * 1_024;

const invalid = (message: string, hint?: string): TaskOrgError =>
  new TaskOrgError('invalid_input', message, hint === undefined ? {} : { hint });

/** The URL that names the location on a command line. */
export function locationUrl(location: StoreLocation): string {
  switch (location.kind) {
    case 'directory':
      return location.path;
    case 's3':
      return `s3://${location.bucket}${location.path && `/${location.path}`}`;
    case 'sftp': {
      const { user, host, port, path } = location;
      const server = `${host.includes(':') ? `[${host}]` : host}${port === 22 ? '' : `:${port}`}`;
      return `sftp://${user}@${server}${path.startsWith('/') ? path : `/~/${path}`}`;
    }
    case 'rclone':
      return `rclone:${location.remote}:${location.path}`;
  }
}

export type SftpLocation = Extract<StoreLocation, { kind: 'sftp' }>;

/** A client offers only these. Otherwise the server may present a key of a type that is not pinned. */
export const hostKeyAlgorithms = ({ hostKeys }: SftpLocation): string[] =>
  hostKeys.flatMap((key) =>
    key.startsWith('ssh-rsa ') ? ['rsa-sha2-512', 'rsa-sha2-256', 'ssh-rsa'] : key.split(' ', 1),
  );

/** False for the name of a target and for a path. */
export const isStoreUrl = (text: string): boolean => /^([a-z][a-z0-9+]*:\/\/|rclone:)/i.test(text);

/** Throws invalid_input. No message quotes a credential. */
export function checkConnection({ location, credentials }: StoreConnection): void {
  const schema = Object.hasOwn(LOCATIONS, location.kind) ? LOCATIONS[location.kind] : StoreLocationSchema;
  const [issue] = checkValue(schema, location, 'location');
  if (issue !== undefined) throw invalid(`${issue.path}: ${issue.message}`);
  if (location.path.split('/').includes('..')) throw invalid("location.path: must not contain '..'");
  if (location.kind === 'directory' && !location.path.startsWith('/'))
    throw invalid('location.path: expected an absolute path');
  if (JSON.stringify(credentials).length > MAX_CREDENTIALS_CHARS)
    throw invalid(`credentials: more than ${MAX_CREDENTIALS_CHARS} characters`);
  if (Object.values(credentials).some((value) => value.includes('\0')))
    throw invalid('credentials: must be text, but contain a zero byte');
  if (location.kind === 'rclone') checkRemote(credentials);
  else checkCredentialNames(location.kind, credentials);
}

const CREDENTIAL_NAMES = {
  directory: [[]],
  s3: [
    ['accessKeyId', 'secretAccessKey'],
    ['accessKeyId', 'secretAccessKey', 'sessionToken'],
  ],
  sftp: [['privateKey'], ['password']],
};

function checkCredentialNames(kind: keyof typeof CREDENTIAL_NAMES, credentials: StoreCredentials): void {
  const choices: readonly (readonly string[])[] = CREDENTIAL_NAMES[kind];
  const count = Object.keys(credentials).length;
  if (!choices.some((names) => names.length === count && names.every((name) => credentials[name])))
    throw invalid(`credentials: expected ${choices.map((names) => names.join(' and ') || 'none').join(', or ')}`);
}

// rclone runs with the rights of a peer. Whoever may add a target must not gain that machine's files, programs or cloud identity.
const LOCAL_TYPES =
  /^(local|alias|archive|cache|chunker|combine|compress|crypt|hasher|union|memory|hdfs|oos|oracleobjectstorage)$/;
const LOCAL_OPTIONS =
  /(^|_)(ssh|command|file|path|dir|socket|remote|upstreams|profile|env|msi|az|agent|kerberos|ccache)($|_)/;
const HARMLESS_OPTIONS = ['force_path_style', 'user_agent'];

function checkRemote(section: StoreCredentials): void {
  const { type = '' } = section;
  if (type === 'sftp')
    throw invalid('an rclone remote of type sftp does not check host keys', 'use sftp://USER@HOST/PATH');
  if (!/^[a-z0-9 ]{1,40}$/.test(type)) throw invalid('credentials.type: expected the name of an rclone back end');
  if (LOCAL_TYPES.test(type))
    throw invalid(
      `an rclone remote of type ${type} depends on the files of one machine or on another remote`,
      'name the directory or the underlying remote: backups are already compressed and encrypted',
    );
  for (const [name, value] of Object.entries(section)) {
    if (!/^[a-z0-9_]{1,64}$/.test(name))
      throw invalid('the rclone remote has an option whose name is not made of a-z, 0-9 and _', 'remove that option');
    const isOff = value === '' || (value === 'false' && /^(use_|env_auth$)/.test(name));
    if (LOCAL_OPTIONS.test(name) && !HARMLESS_OPTIONS.includes(name) && !isOff)
      throw invalid(
        `the rclone option ${name} would use the files, programs or identity of the machine that uploads`,
        'remove it, and put the credentials themselves into the remote',
      );
  }
  if (/^(gcs|google ?cloud ?storage)$/.test(type) && !isServiceAccountKey(section.service_account_credentials))
    throw invalid(
      'a Google Cloud Storage remote needs the key of a service account',
      "put the key's JSON into the option service_account_credentials",
    );
  if (section.service_account_credentials && !isServiceAccountKey(section.service_account_credentials))
    throw invalid('service_account_credentials: expected JSON with "type": "service_account"');
}

/** Google's other kinds of credentials can name files and programs, and without any its library uses the machine's identity. */
function isServiceAccountKey(json = ''): boolean {
  const key = parseJson(json);
  return isRecord(key) && key.type === 'service_account';
}
