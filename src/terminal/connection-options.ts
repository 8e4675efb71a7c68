import { createHash } from 'node:crypto';
import { readFile } from 'node:fs/promises';
import { resolve } from 'node:path';
import { buffer } from 'node:stream/consumers';
import type { Command } from 'commander';
import { tryProgram } from '#adapters/process/run-program.ts';
import { TaskOrgError } from '#model/errors.ts';
import { decodeText } from '#model/plain-text.ts';
import {
  checkConnection,
  isStoreUrl,
  type StoreConnection,
  type StoreCredentials,
  type StoreLocation,
} from '#model/store-location.ts';
import { note } from './output.ts';
import { readSecret, unreadable } from './typed-input.ts';

export interface ConnectionOptions {
  readonly endpoint?: string;
  readonly region?: string;
  readonly accessKeyId?: string;
  readonly secretKeyFile?: string;
  readonly caCert?: string;
  readonly sshKey?: string;
  readonly passwordFile?: string;
  readonly knownHosts?: string;
  readonly rcloneConfig?: string;
}

type Kind = StoreLocation['kind'];
type Environment = Readonly<Record<string, string | undefined>>;

const OPTIONS: readonly (readonly [keyof ConnectionOptions, flags: string, kinds: readonly Kind[], help: string])[] = [
  ['endpoint', '--endpoint <url>', ['s3'], 'S3: the server, unless it is Amazon S3'],
  ['region', '--region <name>', ['s3'], 'S3: the region of the bucket'],
  ['accessKeyId', '--access-key-id <id>', ['s3'], 'S3: the access key ID (default: $AWS_ACCESS_KEY_ID)'],
  [
    'secretKeyFile',
    '--secret-key-file <file>',
    ['s3'],
    'S3: the secret access key, or - for stdin (default: $AWS_SECRET_ACCESS_KEY)',
  ],
  ['caCert', '--ca-cert <file>', ['s3', 'rclone'], 'the CA certificate of a server with a self-signed certificate'],
  ['sshKey', '--ssh-key <file>', ['sftp'], 'SFTP: a private key without a passphrase'],
  ['passwordFile', '--password-file <file>', ['sftp'], 'SFTP: the password, or - for stdin'],
  ['knownHosts', '--known-hosts <file>', ['sftp'], "SFTP: the server's host keys (default: ask it, and show them)"],
  ['rcloneConfig', '--rclone-config <file>', ['rclone'], "rclone: its configuration file (default: rclone's own)"],
];

const URL_FORMS = 'use s3://BUCKET/PATH, sftp://USER@HOST/PATH, rclone:REMOTE:PATH or an absolute directory';
const PROGRAM_TIMEOUT_MS = 30_000;

const invalid = (message: string, hint: string): TaskOrgError => new TaskOrgError('invalid_input', message, { hint });

const CREDENTIAL_OPTIONS = OPTIONS.filter(([key]) => !['endpoint', 'region', 'caCert', 'knownHosts'].includes(key));

export const addConnectionOptions = (command: Command, only?: readonly Kind[]): Command =>
  OPTIONS.filter(([, , kinds]) => only?.some((kind) => kinds.includes(kind)) ?? true).reduce(
    (result, [, flags, , help]) => result.option(flags, help),
    command,
  );

export const addCredentialOptions = (command: Command): Command =>
  CREDENTIAL_OPTIONS.reduce((result, [, flags, , help]) => result.option(flags, help), command);

export const hasConnectionOptions = (options: ConnectionOptions): boolean =>
  OPTIONS.some(([key]) => options[key] !== undefined);

export const hasCredentialOptions = (options: ConnectionOptions): boolean =>
  CREDENTIAL_OPTIONS.some(([key]) => options[key] !== undefined);

function checkOptions(kind: Kind, options: ConnectionOptions): void {
  for (const [key, flags, kinds] of OPTIONS)
    if (options[key] !== undefined && !kinds.includes(kind))
      throw invalid(`${flags.split(' ')[0]} applies only to ${kinds.join(' and ')} targets`, 'leave it out');
}

/** Reads the files that the options name, and asks an SFTP server for its host keys unless they are given. */
export async function readConnection(
  url: string,
  options: ConnectionOptions,
  env: Environment = process.env,
): Promise<StoreConnection> {
  const kind = kindOf(url);
  checkOptions(kind, options);
  const location = await readLocation(kind, url, options);
  const connection = { location, credentials: await readCredentials(location, options, env) };
  checkConnection(connection);
  return connection;
}

// No message quotes the URL, which may contain a password.
function kindOf(url: string): Kind {
  if (url.startsWith('/')) return 'directory';
  if (url.startsWith('rclone:')) return 'rclone';
  if (isStoreUrl(url) && /^[^/]*\/\/[^/]*:.*@/.test(url))
    throw invalid('the URL contains a password', 'use --password-file or --secret-key-file');
  if (url.startsWith('s3://')) return 's3';
  if (url.startsWith('sftp://')) return 'sftp';
  throw invalid('the target is neither a supported URL nor an absolute directory', URL_FORMS);
}

async function readLocation(kind: Kind, url: string, options: ConnectionOptions): Promise<StoreLocation> {
  const ca = options.caCert === undefined ? {} : { caCert: await readPem('--ca-cert', options.caCert) };
  switch (kind) {
    case 'directory':
      return { kind, path: resolve(url) };
    case 's3': {
      const [bucket = '', ...path] = url.slice('s3://'.length).split('/');
      const { endpoint, region } = options;
      if (endpoint?.includes('@')) throw invalid('--endpoint contains credentials', 'use --secret-key-file');
      return {
        kind,
        bucket,
        path: path.filter(Boolean).join('/'),
        ...(endpoint !== undefined && { endpoint: endpoint.includes('://') ? endpoint : `https://${endpoint}` }),
        ...(region !== undefined && { region }),
        ...ca,
      };
    }
    case 'sftp': {
      const match = /^sftp:\/\/([^/]+)@(?:\[([\da-f:.]+)\]|(\w[\w.-]*))(?::(\d{1,5}))?(\/.*)$/i.exec(url);
      if (match === null)
        throw invalid('expected sftp://USER@HOST[:PORT]/PATH', 'write /~/PATH for a path in the home directory');
      const [, user = '', address, name = '', port = '22', path = ''] = match;
      const server = { host: address ?? name, port: Number(port) };
      const hostKeys = await readHostKeys(server.host, server.port, options.knownHosts);
      return { kind, user, ...server, path: path.replace(/\/+/g, '/').replace(/^\/~(\/|$)|(?<=.)\/$/g, ''), hostKeys };
    }
    case 'rclone': {
      const [, remote, path] = /^rclone:([\w.+@ -]+):(.*)$/.exec(url) ?? [];
      if (remote === undefined || path === undefined)
        throw invalid('expected rclone:REMOTE:PATH', '`rclone listremotes` shows the remotes');
      return { kind, remote, path: path.replace(/(?<=.)\/+$/, ''), ...ca };
    }
  }
}

/** Also for new credentials of a known location. */
export async function readCredentials(
  location: StoreLocation | { readonly kind: 'sftp' },
  options: ConnectionOptions,
  env: Environment = process.env,
): Promise<StoreCredentials> {
  checkOptions(location.kind, options);
  switch (location.kind) {
    case 'directory':
      return {};
    case 's3': {
      const file = options.secretKeyFile;
      const accessKeyId = (options.accessKeyId ?? env.AWS_ACCESS_KEY_ID)?.trim();
      const secretAccessKey =
        file === undefined ? env.AWS_SECRET_ACCESS_KEY?.trim() : (await readSecret('--secret-key-file', file)).trim();
      if (!accessKeyId || !secretAccessKey)
        throw invalid(
          'an S3 target needs an access key',
          'set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use --access-key-id and --secret-key-file',
        );
      const sessionToken = file === undefined ? env.AWS_SESSION_TOKEN?.trim() : undefined;
      return { accessKeyId, secretAccessKey, ...(sessionToken && { sessionToken }) };
    }
    case 'sftp': {
      const { sshKey, passwordFile } = options;
      if (sshKey !== undefined && passwordFile === undefined) {
        const privateKey = await readPem('--ssh-key', sshKey);
        if (privateKey.includes('PRIVATE KEY-----')) return { privateKey };
        throw invalid(`--ssh-key: ${sshKey} is not a private key`, 'name the file without .pub');
      }
      if (sshKey === undefined && passwordFile !== undefined)
        return { password: await readSecret('--password-file', passwordFile) };
      throw invalid('an SFTP target needs either a key or a password', 'use --ssh-key or --password-file');
    }
    case 'rclone': {
      const config = options.rcloneConfig === undefined ? [] : [`--config=${options.rcloneConfig}`];
      const dump = await outputOf('rclone', ['config', 'dump', '--ask-password=false', ...config], 'rclone', env);
      const remotes = JSON.parse(dump || '{}') as Record<string, StoreCredentials>;
      const section = Object.hasOwn(remotes, location.remote) ? remotes[location.remote] : undefined;
      if (section !== undefined) return section;
      throw invalid(
        `rclone has no remote '${location.remote}'`,
        'create it with `rclone config`, or use --rclone-config; an encrypted file needs RCLONE_CONFIG_PASS',
      );
    }
  }
}

const readPem = (flag: string, file: string): Promise<string> =>
  (file === '-' ? buffer(process.stdin) : readFile(file)).then(decodeText, (cause) =>
    Promise.reject(unreadable(flag, cause)),
  );

/** What the program printed, even if it then failed. */
async function outputOf(program: string, args: string[], debianPackage: string, env?: Environment): Promise<string> {
  const { stdout, failure } = await tryProgram([program, ...args], { timeoutMs: PROGRAM_TIMEOUT_MS, env });
  if (failure?.kind !== 'missing') return stdout;
  throw new TaskOrgError('refused', `${program} is not installed`, { hint: `install the package ${debianPackage}` });
}

async function readHostKeys(host: string, port: number, file: string | undefined): Promise<string[]> {
  const name = port === 22 ? host : `[${host}]:${port}`;
  const lines = await (file === undefined
    ? outputOf('ssh-keyscan', ['-T', '10', '-p', String(port), host], 'openssh-client')
    : outputOf('ssh-keygen', ['-F', name, '-f', file], 'openssh-client'));
  const keysIn = (pattern: RegExp): string[] => [...lines.matchAll(pattern)].map(([, key = '']) => key);
  const revoked = keysIn(/^@revoked \S+ (\S+ \S+)/gm);
  const keys = [...new Set(keysIn(/^[^#@\s]\S* (\S+ \S+)/gm))].filter((key) => !revoked.includes(key)).sort();
  if (keys.length === 0 && file !== undefined)
    throw invalid(
      `--known-hosts: found no key for ${name} in ${file}`,
      `\`ssh-keyscan -p ${port} ${host}\` prints the lines to add`,
    );
  if (keys.length === 0)
    throw new TaskOrgError('unreachable', `no SSH server answers at ${host} port ${port}`, {
      hint: 'check that the name resolves on this machine, and check the address, the port and the firewall',
    });
  if (file === undefined) note([`Trusting these host keys of ${name}:`, ...keys.map(fingerprint)].join('\n  '));
  return keys;
}

/** As `ssh-keygen -l` prints it. */
function fingerprint(key: string): string {
  const [type, base64 = ''] = key.split(' ');
  return `SHA256:${createHash('sha256').update(Buffer.from(base64, 'base64')).digest('base64').replace(/=+$/, '')} (${type})`;
}
